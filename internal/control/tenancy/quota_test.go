package tenancy

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Each case updates an app whose only instance has four vCPUs, a writable layer and the volume data-1.
func TestUsageCoversTheWholeUpdate(t *testing.T) {
	for name, tt := range map[string]struct {
		spec *argonv1.AppSpec
		want Usage
	}{
		"a smaller instance":      {&argonv1.AppSpec{Instances: 1}, Usage{CPUs: 4, StorageBytes: 11}},
		"more, smaller instances": {&argonv1.AppSpec{Instances: 4}, Usage{CPUs: 7, StorageBytes: 41}},
		"new instance numbers":    {&argonv1.AppSpec{Everywhere: true}, Usage{CPUs: 6, StorageBytes: 41}},
	} {
		st := catalog.NewState()
		for _, id := range []string{"S", "T", "U"} {
			st.Servers.Put(id, &argonv1.Server{
				Meta: &argonv1.Meta{Id: id}, Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers},
			})
		}
		tt.spec.Template = &argonv1.MachineSpec{Cpus: 1}
		tt.spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", SizeBytes: 10}}
		st.Apps.Put("A", &argonv1.App{Meta: &argonv1.Meta{Id: "A", Name: "a"}, Spec: tt.spec})
		st.Volumes.Put("V", &argonv1.Volume{Meta: &argonv1.Meta{Id: "V", Name: "data-1"}, SizeBytes: 10})
		st.Machines.Put("M", &argonv1.Machine{
			Meta:       &argonv1.Meta{Id: "M", Name: "a-1"},
			Spec:       &argonv1.MachineSpec{Cpus: 4, Container: &argonv1.Container{WritableLayerBytes: 1}},
			InstanceOf: &argonv1.InstanceOf{AppId: "A", Number: 1}, Assignment: &argonv1.Assignment{ServerId: "S"},
			Run: &argonv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
		})
		if got := UsageOf(st); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}
