package layout

import (
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestChangedBy(t *testing.T) {
	machine := func(network, on string) *catalogv1.Machine {
		return &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: "m", Name: "m", Revision: 1}, Assignment: &catalogv1.Assignment{ServerId: on},
			Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{NetworkId: network, Mac: "of m"}}},
		}
	}
	with := func(m *catalogv1.Machine, change func(*catalogv1.Machine)) *catalogv1.Machine {
		m = proto.CloneOf(m)
		change(m)
		return m
	}
	far := machine("shop", "b")
	for _, tt := range []struct {
		what    string
		was, is *catalogv1.Machine
		want    bool
	}{
		{"status change", far, with(far, func(m *catalogv1.Machine) { m.Status, m.Meta.Revision = &catalogv1.MachineStatus{Reason: "x"}, 2 }), false},
		{"migration", far, machine("shop", "c"), true},
		{"new epoch", far, with(far, func(m *catalogv1.Machine) { m.Assignment.Epoch++ }), true},
		{"creation", nil, far, true},
		{"deletion", far, nil, true},
		{"move to another network", far, machine("lab", "b"), true},
		{"migration in another network", machine("lab", "b"), machine("lab", "c"), false},
		{"arrival on this server", machine("lab", "b"), machine("lab", "a"), true},
		{"incoming migration", machine("lab", "b"), with(machine("lab", "b"), func(m *catalogv1.Machine) { m.Assignment.Migration = &argonv1.Migration{ToServerId: "a"} }), true},
		{"rename", far, with(far, func(m *catalogv1.Machine) { m.Meta.Name = "n" }), true},
		{"new bandwidth limit", far, with(far, func(m *catalogv1.Machine) { m.Spec.Limits = &argonv1.Limits{NetworkBytesPerSecond: 1} }), true},
		{"no networks", with(far, func(m *catalogv1.Machine) { m.Spec.Networks = nil }), with(machine("", "a"), func(m *catalogv1.Machine) { m.Spec.Networks = nil }), false},
	} {
		if got := ChangedBy([]Network{{ID: "shop"}}, "a", tt.was, tt.is); got != tt.want {
			t.Errorf("%s: %v", tt.what, got)
		}
	}
}
