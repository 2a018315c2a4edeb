package agent

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A volume can lose its trust after a program was accepted, so the agent checks at each start.
func TestContainerGetsTrustedVolumesOnly(t *testing.T) {
	w := newRecords(t)
	a := &Agent{Options: Options{View: w.view}, volumes: map[string]*volume{}}
	for _, c := range []struct {
		volume  string
		trust   argonv1.VolumeTrust
		kind    argonv1.WorkloadKind
		refused bool
	}{
		{"untrusted-container", argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED, record.KindContainer, true},
		{"trusted-container", argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED, record.KindContainer, false},
		{"untrusted-machine", argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED, record.KindVM, false},
	} {
		if err := w.store.Volumes.Create(t.Context(), &argonv1.Volume{Meta: &argonv1.Meta{Id: c.volume, Name: c.volume}, Trust: c.trust}); err != nil {
			t.Fatal(err)
		}
		if err := w.view.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		a.volumes[c.volume] = &volume{attachment: &fakeStandby{}, attached: demand{use: forMachine, machineID: "m"}}
		m := &argonv1.Machine{Meta: &argonv1.Meta{Id: "m"}, Kind: c.kind}
		_, err := a.disksOf(m, &argonv1.Hardware{Disks: []*argonv1.Device{{Id: c.volume}}})
		if (err != nil) != c.refused || err != nil && !strings.Contains(err.Error(), "argon volume trust "+c.volume) {
			t.Errorf("%s: got %v, want refused=%t", c.volume, err, c.refused)
		}
	}
}
