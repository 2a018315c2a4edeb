package hardware

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Every profile says each thing once, with a reason, and comes to a model that there can be and that
// leaves nothing open.
func TestProfiles(t *testing.T) {
	for _, p := range Profiles() {
		said := map[string]bool{}
		for _, l := range p.Lines {
			if said[l.Field()] || l.Why == "" {
				t.Errorf("%s says %s twice, or does not say why", p.Name, l.Field())
			}
			said[l.Field()] = true
		}
		m := &argonv1.Model{Profile: p.Name}
		if err := Check(m); err != nil {
			t.Errorf("%s: %v", p.Name, err)
		}
		whole := Of(m).ProtoReflect()
		for i := range whole.Descriptor().Fields().Len() {
			if f := whole.Descriptor().Fields().Get(i); !whole.Has(f) {
				t.Errorf("%s leaves %s open", p.Name, f.Name())
			}
		}
	}
}

func TestOf(t *testing.T) {
	m := &argonv1.Model{Profile: "legacy", Nic: pcnet}
	if got := Of(m); got.GetNic() != pcnet || got.GetDiskBus() != ide || got.GetChipset() != pc {
		t.Errorf("what was said is not so: %v", got)
	}
	if got := Guest(nil, nil); got != (hypervisor.Model{}) || Disk(nil, 0) != hypervisor.VirtIO || NIC(nil) != hypervisor.VirtIONIC {
		t.Errorf("a machine that says nothing gets %+v", got)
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
