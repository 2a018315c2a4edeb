package subvolumes

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephfs"
)

func TestStaleClients(t *testing.T) {
	st := catalog.NewState()
	st.Apps.Put("id", &catalogv1.App{Meta: &argonv1.Meta{Id: "id", Name: "home"}, Subvolume: &argonv1.Subvolume{Store: "big"}})
	for id, server := range map[string]string{"running": "up", "pinned": "down", "stopped": ""} {
		st.Machines.Put(id, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, InstanceOf: &argonv1.InstanceOf{App: "web"},
			Spec:       &argonv1.MachineSpec{Shares: []*argonv1.ShareMount{{Name: "home"}}},
			Assignment: &catalogv1.Assignment{ServerId: server, Epoch: 2},
		})
	}
	user := cephfs.User("id", false)
	sessions := []cephfs.Session{
		{User: user, Hostname: "argon-instance-running-2"},
		{User: user, Hostname: "laptop"},
		{User: cephfs.User("of-another-cluster", false), Hostname: "argon-instance-foreign-1"},
	}
	var want []cephfs.Session
	for _, name := range []string{"argon-instance-pinned-2", "argon-instance-removed-2", "argon-instance-running-1", "argon-instance-stopped-2"} {
		want = append(want, cephfs.Session{User: user, Hostname: name})
	}
	if got := clientsOf(st.Relink(), "big", map[string]time.Time{"down": {}}).stale(slices.Concat(sessions, want)); !slices.Equal(got, want) {
		t.Errorf("stale clients = %q, want %q", got, want)
	}
	st.Cluster = &argonv1.Cluster{HaPaused: timestamppb.Now()}
	if got := clientsOf(st, "big", map[string]time.Time{"down": {}}).stale(want); !slices.Equal(got, want[1:]) {
		t.Errorf("stale clients while high availability is paused = %q, want %q", got, want[1:])
	}
}
