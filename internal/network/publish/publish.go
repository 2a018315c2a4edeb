// Package publish leads published ports from the catalog's records to the guests of a
// server.
//
// What lives here: which ports the records ask for, where this server's guests are
// forwarded from, and which ports it can't open. What must not: listening and carrying
// (internal/network), and which ports may be published (internal/rpc).
package publish

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network"
)

// Guests knows where the guests of a server are forwarded from: the agent opens, the
// published ports look up. Safe for concurrent use.
type Guests struct {
	serverID string

	mu     sync.Mutex
	guests map[string]map[network.Target]string // by guest, then target: the local address
}

// NewGuests makes the one of a server; nothing is forwarded yet.
func NewGuests(serverID string) *Guests {
	return &Guests{serverID: serverID, guests: map[string]map[network.Target]string{}}
}

// Open says which of this server's own ports a guest's published ports are forwarded
// from, and leads connections there. It says the same each time, also after a restart.
func (g *Guests) Open(_ context.Context, m *argonv1.Machine, guestID string) ([]hypervisor.Port, error) {
	var ports []hypervisor.Port
	targets := map[network.Target]string{}
	for _, p := range m.GetSpec().GetPorts() {
		target := network.Target{MachineID: m.GetMeta().GetId(), GuestPort: uint16(p.GetGuestPort()), UDP: p.GetUdp()}
		if targets[target] != "" {
			continue // published under several numbers
		}
		if own := ownAddress(m); own.IsValid() {
			targets[target] = netip.AddrPortFrom(own, target.GuestPort).String()
			continue // this server reaches it there, without its hypervisor
		}
		if n := m.GetSpec().GetNetworks(); len(n) > 0 && n[0].GetNetworkId() != "" {
			continue // its hypervisor does not stand between
		}
		at := network.LocalAddress(g.serverID, guestID, target.GuestPort)
		targets[target] = at.String()
		ports = append(ports, hypervisor.Port{
			HostAddress: at.Addr().String(), HostPort: int(at.Port()), GuestPort: int(p.GetGuestPort()), UDP: p.GetUdp(),
		})
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.guests[guestID] = targets
	return ports, nil
}

// ownAddress is that of a machine's first interface, if that is in a network.
func ownAddress(m *argonv1.Machine) netip.Addr {
	if len(m.GetSpec().GetNetworks()) == 0 {
		return netip.Addr{}
	}
	for _, text := range m.GetSpec().GetNetworks()[0].GetAddresses() {
		if a, err := netip.ParseAddr(text); err == nil {
			return a
		}
	}
	return netip.Addr{}
}

// Close ends that.
func (g *Guests) Close(guestID string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.guests, guestID)
}

// Lookup finds where a guest that runs here is forwarded from (network.Options.LocalPort).
func (g *Guests) Lookup(t network.Target) (address string, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, targets := range g.guests {
		if address := targets[t]; address != "" {
			return address, true
		}
	}
	return "", false
}

// Publications are the published ports that the records ask for.
func Publications(st *catalog.State) []network.Publication {
	var all []network.Publication
	if st == nil {
		return nil
	}
	for m := range st.MachinesPublished() {
		for _, p := range m.GetSpec().GetPorts() {
			all = append(all, network.Publication{
				Port:      uint16(p.GetClusterPort()),
				Target:    network.Target{MachineID: m.GetMeta().GetId(), GuestPort: uint16(p.GetGuestPort()), UDP: p.GetUdp()},
				Machine:   m.GetMeta().GetName(),
				ServerID:  m.GetAssignment().GetServerId(),
				Placement: m.GetAssignment().GetEpoch(),
				Unhealthy: record.IsContainer(m) && !record.Well(m),
			})
		}
	}
	return all
}

// Closed are the published ports that a server can't open now. Safe for concurrent use.
type Closed struct {
	server func() string
	events *catalog.EventQueue

	mu    sync.Mutex
	ports map[string]*argonv1.ClosedPort // by record.PortWord
	// changed has something when they have.
	changed chan struct{}
}

// NewClosed makes an empty list. server is what users call this server.
func NewClosed(server func() string, events *catalog.EventQueue) *Closed {
	return &Closed{server: server, events: events, ports: map[string]*argonv1.ClosedPort{}, changed: make(chan struct{}, 1)}
}

// Changed has something when the list is another than before.
func (c *Closed) Changed() <-chan struct{} { return c.changed }

// Busy notes, and tells, that a published port can't be opened here, or with nil that it
// can again (network.Options.Busy).
func (c *Closed) Busy(p network.Publication, err error) {
	c.note(p, err)
	server := c.server()
	e := &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "machine", SubjectId: p.Target.MachineID, SubjectName: p.Machine,
		Reason: "port-busy", Message: fmt.Sprintf("port %s can't be opened on server %s: %v; it is tried again", record.PortWord(uint32(p.Port), p.Target.UDP), server, err),
	}
	if err == nil {
		e.Severity, e.Reason = argonv1.Severity_SEVERITY_INFO, "port-opened"
		e.Message = fmt.Sprintf("port %s is not in the way on server %s any more", record.PortWord(uint32(p.Port), p.Target.UDP), server)
	}
	c.events.Put(e)
}

func (c *Closed) note(p network.Publication, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	port := record.PortWord(uint32(p.Port), p.Target.UDP)
	delete(c.ports, port)
	if err != nil {
		c.ports[port] = &argonv1.ClosedPort{Port: uint32(p.Port), Udp: p.Target.UDP, MachineId: p.Target.MachineID, Reason: err.Error()}
	}
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

// List is in the ports' order.
func (c *Closed) List() []*argonv1.ClosedPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	var list []*argonv1.ClosedPort
	for _, port := range slices.Sorted(maps.Keys(c.ports)) {
		list = append(list, c.ports[port])
	}
	return list
}
