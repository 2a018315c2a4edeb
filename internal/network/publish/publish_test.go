package publish

import (
	"errors"
	"log/slog"
	"net/netip"
	"testing"

	"go.uber.org/goleak"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/network"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestGuests(t *testing.T) {
	g := NewGuests("S", nil)
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M"}, Spec: &argonv1.MachineSpec{Ports: []*argonv1.PublishedPort{
		{ClusterPort: 8080, GuestPort: 80}, {ClusterPort: 8081, GuestPort: 80}, {ClusterPort: 22, GuestPort: 22},
	}}}
	first, err := g.Open(t.Context(), m, "M-1")
	if err != nil || len(first) != 2 {
		t.Fatalf("got %v, %v", first, err)
	}
	web := network.Target{MachineID: "M", GuestPort: 80}
	address, ok := g.Lookup(web)
	at := netip.AddrPortFrom(netip.MustParseAddr(first[0].HostAddress), uint16(first[0].HostPort))
	if !ok || address != at.String() || first[0].GuestPort != 80 {
		t.Errorf("Lookup of port 80 = %q; opened ports: %v", address, first)
	}
	again, err := NewGuests("S", nil).Open(t.Context(), m, "M-1")
	if err != nil || again[0] != first[0] || again[1] != first[1] {
		t.Errorf("after a restart: %v, %v", again, err)
	}
	g.Close("M-1")
	if _, ok := g.Lookup(web); ok {
		t.Error("Lookup succeeded after Close")
	}
}

func TestPublications(t *testing.T) {
	if got := Publications(nil); got != nil {
		t.Errorf("Publications(nil) = %v", got)
	}
	st := catalog.NewState()
	st.Machines.Put("M", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "S", Epoch: 3},
		Spec: &argonv1.MachineSpec{Ports: []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}}},
	})
	got := Publications(st)
	want := network.Publication{
		Port: 8080, Target: network.Target{MachineID: "M", GuestPort: 80}, Machine: "web", ServerID: "S", Placement: 3,
		Loopback: true,
	}
	if len(got) != 1 || got[0] != want {
		t.Errorf("got %v", got)
	}
}

// A published port that cannot be opened because it is in use stays in the Closed list until it is
// free. Adding the port to the list and removing it each emit an event.
func TestClosed(t *testing.T) {
	events := catalog.NewEventQueue("S", nil, slog.New(slog.DiscardHandler))
	c := NewClosed(func() string { return "s1" }, events)
	p := network.Publication{Port: 8080, Target: network.Target{MachineID: "M", GuestPort: 80}}
	for i, err := range []error{errors.New("in use"), nil} {
		c.Busy(p, err)
		<-c.Changed()
		list := c.List()
		if closed := len(list) == 1 && list[0].GetPort() == 8080 && list[0].GetReason() == "in use"; closed != (err != nil) {
			t.Errorf("after %v: %v", err, list)
		}
		if events.Len() != i+1 {
			t.Errorf("after %v: %d events", err, events.Len())
		}
	}
}

// A machine with its own address is reached directly, not through its hypervisor.
func TestGuestInNetwork(t *testing.T) {
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M"}, Spec: &argonv1.MachineSpec{
		Ports:    []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}},
		Networks: []*argonv1.NetworkInterface{{NetworkId: "N", Addresses: []string{"10.7.0.2"}}},
	}}
	g := NewGuests("S", func(string) *catalogv1.Machine { return m })
	ports, err := g.Open(t.Context(), m, "M-1")
	address, ok := g.Lookup(network.Target{MachineID: "M", GuestPort: 80})
	if err != nil || len(ports) != 0 || !ok || address != "10.7.0.2:80" {
		t.Errorf("got address %s, hypervisor ports %v, err = %v", address, ports, err)
	}
	m.Spec.Networks[0].Addresses = []string{"10.8.0.2"}
	if address, ok := g.Lookup(network.Target{MachineID: "M", GuestPort: 80}); ok || len(g.Backends()) > 0 {
		t.Errorf("after the machine has lost its address: got %q and the backends %v", address, g.Backends())
	}
}
