package tenancy

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image/seed"
)

func TestEveryProjectKindTakesCatalogSpace(t *testing.T) {
	meta := &argonv1.Meta{Name: "a", Labels: map[string]string{"a": strings.Repeat("x", 1000)}}
	sizes := map[string]uint64{}
	for _, r := range []catalog.Record{
		&catalogv1.Machine{Meta: meta, Spec: &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{ContentId: "c"}}},
		&catalogv1.App{Meta: meta}, &catalogv1.Volume{Meta: meta}, &catalogv1.Checkpoint{Meta: meta},
		&catalogv1.Image{Meta: meta}, &catalogv1.Secret{Meta: meta}, &catalogv1.Network{Meta: meta},
		&catalogv1.FloatingIP{Meta: meta}, &catalogv1.FirewallRule{Meta: meta}, &catalogv1.Route{Meta: meta},
	} {
		st, writes := new(catalog.Txn).Create(r).Preview(catalog.NewState())
		sizes[writes[0].Kind] = DefinitionBytes(st)
	}
	for _, kind := range catalog.NamedKinds() {
		if catalog.OwnedByProjects(kind) && sizes[kind] < 2000 {
			t.Errorf("a %s with labels counts as %d bytes", kind, sizes[kind])
		}
	}
	if sizes[catalog.KindMachine] < seed.MaxBytes {
		t.Error("cloud-init data does not count")
	}
}

func TestVolumesCountWithTheLabelsOfTheirApp(t *testing.T) {
	size := func(volumes ...*argonv1.AppVolume) uint64 {
		st := catalog.NewState()
		st.Apps.Put("A", &catalogv1.App{
			Meta: &argonv1.Meta{Id: "A", Name: "a", Labels: map[string]string{"a": strings.Repeat("x", 10_000)}},
			Spec: &argonv1.AppSpec{Instances: new(uint32(1)), Volumes: volumes},
		})
		return DefinitionBytes(st)
	}
	if added := size(&argonv1.AppVolume{Name: "data"}) - size(); added < 10_000 {
		t.Errorf("a volume adds %d bytes", added)
	}
}
