// Package publish connects the published ports in the catalog to a server's guests.
//
// It derives the list of published ports from the catalog's records, tracks the local address
// behind each guest port, and records the ports that this server cannot open. Listening and
// forwarding belong in internal/network, and resource/machines decides which ports may be published.
package publish

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network"
)

// Guests tracks the local address of each published port of a server's guests. The agent registers
// guests, and the port forwarder looks them up. It is safe for concurrent use.
type Guests struct {
	serverID string
	machine  func(id string) *catalogv1.Machine

	mu     sync.Mutex
	guests map[string]map[network.Target]netip.AddrPort // local address by guest ID and target
}

// NewGuests returns an empty Guests for a server. machine returns the current record of a machine, or nil.
func NewGuests(serverID string, machine func(id string) *catalogv1.Machine) *Guests {
	return &Guests{serverID: serverID, machine: machine, guests: map[string]map[network.Target]netip.AddrPort{}}
}

// Open registers a guest's published ports, and returns the local ports that its hypervisor must
// forward. The result is deterministic, even across restarts.
func (g *Guests) Open(_ context.Context, m *catalogv1.Machine, guestID string) ([]hypervisor.Port, error) {
	var ports []hypervisor.Port
	targets := map[network.Target]netip.AddrPort{}
	for _, p := range m.GetSpec().GetPorts() {
		target := network.Target{MachineID: m.GetMeta().GetId(), GuestPort: uint16(p.GetGuestPort()), UDP: p.GetUdp()}
		if targets[target].IsValid() {
			continue // published under several cluster ports
		}
		if own := ownAddress(m); own.IsValid() {
			targets[target] = netip.AddrPortFrom(own, target.GuestPort)
			continue // reachable directly, without the hypervisor
		}
		if n := m.GetSpec().GetNetworks(); len(n) > 0 && n[0].GetNetworkId() != "" {
			continue // the hypervisor does not forward this interface
		}
		at := network.LocalAddress(g.serverID, guestID, target.GuestPort)
		targets[target] = at
		ports = append(ports, hypervisor.Port{
			HostAddress: at.Addr().String(), HostPort: int(at.Port()), GuestPort: int(p.GetGuestPort()), UDP: p.GetUdp(),
		})
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.guests[guestID] = targets
	return ports, nil
}

// ownAddress returns the address of a machine's first interface, if that interface is in a network.
func ownAddress(m *catalogv1.Machine) netip.Addr {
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

// Close unregisters a guest.
func (g *Guests) Close(guestID string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.guests, guestID)
}

// Lookup returns the local address of a guest's port. It implements network.Options.LocalPort.
func (g *Guests) Lookup(t network.Target) (address string, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, targets := range g.guests {
		if at, ok := targets[t]; ok && g.owns(t, at.Addr()) {
			return at.String(), true
		}
	}
	return "", false
}

// owns reports whether a local address still belongs to a target's machine. A guest can outlive its NIC, and the
// network's subnet can then pass to another project.
func (g *Guests) owns(t network.Target, a netip.Addr) bool {
	if a.IsLoopback() {
		return true
	}
	return slices.ContainsFunc(g.machine(t.MachineID).GetSpec().GetNetworks(), func(nic *argonv1.NetworkInterface) bool {
		return slices.Contains(nic.GetAddresses(), a.String())
	})
}

// Backend is the local address of a guest's port.
type Backend struct {
	Target  network.Target
	Address string
}

// Backends returns the local addresses of all guests' ports, in a stable order.
func (g *Guests) Backends() (list []Backend) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, targets := range g.guests {
		for target, at := range targets {
			if g.owns(target, at.Addr()) {
				list = append(list, Backend{target, at.String()})
			}
		}
	}
	slices.SortFunc(list, func(a, b Backend) int {
		if a.Address == b.Address { // TCP and UDP can share an address.
			return cmp.Compare(fmt.Sprint(a.Target), fmt.Sprint(b.Target))
		}
		return cmp.Compare(a.Address, b.Address)
	})
	return list
}

// Publications returns the published ports of all machines in the catalog.
func Publications(st *catalog.State) []network.Publication {
	var all []network.Publication
	if st == nil {
		return nil
	}
	for m := range st.MachinesPublished() {
		for _, p := range m.GetSpec().GetPorts() {
			all = append(all, network.Publication{
				Port:    uint16(p.GetClusterPort()),
				Target:  network.Target{MachineID: m.GetMeta().GetId(), GuestPort: uint16(p.GetGuestPort()), UDP: p.GetUdp()},
				Address: record.PortAddress(p), PreserveClientIP: p.GetPreserveClientIp(),
				Loopback:  record.OpensOnLoopback(m, p),
				Machine:   m.GetMeta().GetName(),
				Project:   m.GetMeta().GetProject(),
				ServerID:  m.GetAssignment().GetServerId(),
				Placement: m.GetAssignment().GetEpoch(),
				Unhealthy: record.IsInstance(m) && (!record.Healthy(m) || !record.ToRun(m) || m.GetInstanceOf().GetWithdrawn() != nil),
				Starting:  starting(m),
			})
		}
	}
	return all
}

// starting reports whether an app instance is expected to accept connections soon.
func starting(m *catalogv1.Machine) bool {
	s := m.GetStatus()
	failed := s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED || s.GetBeforeLoss() != nil ||
		s.GetUnhealthy() && s.GetReason() != ""
	return record.IsInstance(m) && record.ToRun(m) && m.GetAssignment().GetServerId() != "" && !record.Healthy(m) && !failed
}

// Closed tracks the published ports that a server currently cannot open. It is safe for concurrent
// use.
type Closed struct {
	server func() string
	events *catalog.EventQueue

	mu    sync.Mutex
	ports map[string]*argonv1.ClosedPort // keyed by record.FormatPort
	// failures counts the addresses on which each port cannot be opened.
	failures map[string]int
	// changed is signalled when ports changes.
	changed chan struct{}
}

// NewClosed returns an empty list of ports that cannot be opened. The server callback returns this
// server's name.
func NewClosed(server func() string, events *catalog.EventQueue) *Closed {
	return &Closed{
		server: server, events: events, failures: map[string]int{}, ports: map[string]*argonv1.ClosedPort{},
		changed: make(chan struct{}, 1),
	}
}

// Changed returns a channel that is signalled when the list changes.
func (c *Closed) Changed() <-chan struct{} { return c.changed }

// Busy records that a published port cannot be opened on this server. A nil err records that the
// port is available again. In both cases Busy emits an event. It implements network.Options.Busy.
func (c *Closed) Busy(p network.Publication, err error) {
	if !c.update(p, err) {
		return
	}
	server := c.server()
	e := &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "machine", SubjectId: p.Target.MachineID,
		SubjectName: p.Machine, Project: p.Project,
		Reason: "port-busy", Message: fmt.Sprintf("cannot open port %s on server %s: %v; retrying",
			record.FormatPort(uint32(p.Port), p.Target.UDP), server, err),
	}
	if err == nil {
		e.Severity, e.Reason = argonv1.Severity_SEVERITY_INFO, "port-opened"
		e.Message = fmt.Sprintf("port %s is no longer blocked on server %s", record.FormatPort(uint32(p.Port), p.Target.UDP), server)
	}
	c.events.Put(e)
}

// update reports whether the port has become blocked on its first address, or available on its last.
func (c *Closed) update(p network.Publication, err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	port := record.FormatPort(uint32(p.Port), p.Target.UDP)
	if err != nil {
		if c.failures[port]++; c.failures[port] > 1 {
			return false
		}
		c.ports[port] = &argonv1.ClosedPort{Port: uint32(p.Port), Udp: p.Target.UDP, MachineId: p.Target.MachineID, Reason: err.Error()}
	} else {
		if c.failures[port]--; c.failures[port] > 0 {
			return false
		}
		delete(c.failures, port)
		delete(c.ports, port)
	}
	select {
	case c.changed <- struct{}{}:
	default:
	}
	return true
}

// List returns the published ports that this server cannot open, in sorted order.
func (c *Closed) List() []*argonv1.ClosedPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	var list []*argonv1.ClosedPort
	for _, port := range slices.Sorted(maps.Keys(c.ports)) {
		list = append(list, c.ports[port])
	}
	return list
}
