package hardware

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Every hardware profile sets each field at most once, and gives a reason for each setting. Every
// profile also resolves to a valid and complete hardware model.
func TestProfiles(t *testing.T) {
	for _, p := range Profiles() {
		seen := map[string]bool{}
		for _, l := range p.Settings {
			if seen[l.Field()] || l.Why == "" {
				t.Errorf("profile %s sets %s twice or gives no reason", p.Name, l.Field())
			}
			seen[l.Field()] = true
		}
		m := &argonv1.Model{Profile: p.Name}
		if err := Check(m); err != nil {
			t.Errorf("%s: %v", p.Name, err)
		}
		m.Architecture, m.Hypervisor, m.XenMode = record.X86, argonv1.Hypervisor_HYPERVISOR_QEMU, XenHVM // Profiles do not set these.
		m.CpuType = "host"
		whole := Resolve(m).ProtoReflect()
		for i := range whole.Descriptor().Fields().Len() {
			if f := whole.Descriptor().Fields().Get(i); !whole.Has(f) {
				t.Errorf("profile %s leaves %s unset", p.Name, f.Name())
			}
		}
	}
}

func TestResolve(t *testing.T) {
	m := &argonv1.Model{Profile: "legacy", Nic: pcnet}
	if got := Resolve(m); got.GetNic() != pcnet || got.GetDiskBus() != ide || got.GetChipset() != pc {
		t.Errorf("explicit or profile settings were not applied: %v", got)
	}
	if got := Guest(nil, nil); got != (hypervisor.Model{XenMode: XenHVM}) || Disk(nil, 0) != hypervisor.VirtIO || NIC(nil) != hypervisor.VirtIONIC {
		t.Errorf("a machine without a model got %+v, want the defaults", got)
	}
	for _, tt := range []struct {
		model *argonv1.Model
		fails bool
	}{
		{&argonv1.Model{Profile: "toaster"}, true},
		{&argonv1.Model{Profile: "legacy", Chipset: q35}, true},
		{&argonv1.Model{Profile: "legacy", Chipset: q35, DiskBus: sata}, false},
	} {
		if err := Check(tt.model); (err != nil) != tt.fails {
			t.Errorf("%v: %v", tt.model, err)
		}
	}
}

var _ protoreflect.Enum = pc
