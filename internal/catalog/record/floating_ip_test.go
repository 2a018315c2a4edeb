package record

import (
	"net/netip"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// A floating IP is forwarded to the machine's first address of the same family.
func TestFloatingIPBackend(t *testing.T) {
	m := &catalogv1.Machine{Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{
		{Mac: "no network"},
		{Mac: "outside", NetworkId: "office"},
		{Mac: "first", NetworkId: "shop", Addresses: []string{"fd00::2", "10.1.0.2"}},
		{Mac: "second", NetworkId: "lab", Addresses: []string{"10.2.0.2"}},
	}}}
	for outside, want := range map[string]string{"192.0.2.50": "10.1.0.2", "2001:db8::50": "fd00::2"} {
		if i, own := FloatingIPBackend(netip.MustParseAddr(outside), m); i.GetMac() != "first" || own.String() != want {
			t.Errorf("%s is forwarded to %s on interface %s, want %s", outside, own, i.GetMac(), want)
		}
	}
	if i, own := FloatingIPBackend(netip.MustParseAddr("192.0.2.50"), &catalogv1.Machine{}); i != nil || own.IsValid() {
		t.Errorf("machine without addresses has backend %s", own)
	}
}

func TestTargetsOverlap(t *testing.T) {
	to := func(machine string, ports ...uint32) *argonv1.FloatingIPTarget {
		a := &argonv1.FloatingIPTarget{MachineId: machine}
		for _, p := range ports {
			a.Ports = append(a.Ports, &argonv1.FloatingIPPort{Port: p % 100000, Udp: p > 100000})
		}
		return a
	}
	for _, tt := range []struct {
		name string
		a, b *argonv1.FloatingIPTarget
		want bool
	}{
		{"all ports of one machine", to("web"), to("web"), true},
		{"all ports and one port", to("web"), to("web", 80), true},
		{"one port in common", to("web", 25, 80), to("web", 80, 443), true},
		{"others", to("web", 80), to("web", 443), false},
		{"same port, different protocol", to("web", 53), to("web", 100053), false},
		{"two machines", to("web"), to("db"), false},
	} {
		if TargetsOverlap(tt.a, tt.b) != tt.want || TargetsOverlap(tt.b, tt.a) != tt.want {
			t.Errorf("%s: want %v", tt.name, tt.want)
		}
	}
}
