package machine

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// A volume can become untrusted after an app was admitted, so the agent checks at each start.
func TestContainerGetsTrustedVolumesOnly(t *testing.T) {
	w := agenttest.NewCatalog(t)
	a := &launcher{Env: w.Env("a"), volumes: attachedVolumes{}}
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
		if err := w.Store.Volumes.Create(t.Context(), &catalogv1.Volume{Meta: &argonv1.Meta{Id: c.volume, Name: c.volume}, Trust: c.trust}); err != nil {
			t.Fatal(err)
		}
		if err := w.View.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "m"}, Kind: c.kind}
		_, err := a.disksOf(m, &argonv1.Hardware{Disks: []*argonv1.Device{{Id: c.volume}}})
		if (err != nil) != c.refused || err != nil && !strings.Contains(err.Error(), "volume "+c.volume+" is untrusted") {
			t.Errorf("%s: got %v, want refused=%t", c.volume, err, c.refused)
		}
	}
}

// attachedVolumes reports every volume as attached and ready.
type attachedVolumes struct{ Volumes }

func (attachedVolumes) Disk(string, string) (hypervisor.Disk, bool, error) {
	return hypervisor.Disk{}, true, nil
}
