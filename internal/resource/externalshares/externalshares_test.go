package externalshares

import (
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestMountedShareKeepsItsSourceAndRights(t *testing.T) {
	share := func(spec string) *catalogv1.ExternalShare {
		e := &catalogv1.ExternalShare{Meta: &argonv1.Meta{Id: "E", Name: "media"}, Spec: &argonv1.ExternalShareSpec{}}
		if err := prototext.Unmarshal([]byte(spec), e.GetSpec()); err != nil {
			t.Fatal(err)
		}
		return e
	}
	old := share(`host_path: "/a" servers: ["A", "B"]`)
	for _, tc := range []struct {
		spec, mountedOn string
		refused         bool
	}{
		{`host_path: "/a" servers: ["A", "B"] read_only: true`, "A", true},
		{`host_path: "/b" servers: ["A", "B"]`, "A", true},
		{`host_path: "/a" servers: ["B"]`, "A", true},
		{`host_path: "/a" servers: ["A"] description: "films"`, "A", false},
		{`host_path: "/b" read_only: true`, "", false},
	} {
		st := catalog.NewState()
		st.Machines.Put("M", &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: "M", Name: "m"}, Assignment: &catalogv1.Assignment{ServerId: tc.mountedOn},
			Spec: &argonv1.MachineSpec{Shares: []*argonv1.ShareMount{{External: "media"}}},
		})
		if err := checkMounts(st, old, share(tc.spec)); (err != nil) != tc.refused {
			t.Errorf("%s while mounted on %q: got %v", tc.spec, tc.mountedOn, err)
		}
	}
}
