package network

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/bgp"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file manages the floating IPs of this server's machines.

// Release implements agent/machine.Networks.
func (n *Reconciler) Release(m *catalogv1.Machine) error {
	id := m.GetMeta().GetId()
	n.mu.Lock()
	answered := slices.ContainsFunc(layout.ActiveFloatingIPs(n.list), func(a layout.FloatingIP) bool { return a.Machine == id })
	// The release also applies to a floating IP that reaches the machine during the handover.
	maps.DeleteFunc(n.released, func(other, _ string) bool {
		return n.state != nil && n.state.Machines.Get(other).GetAssignment().GetServerId() != n.serverID
	})
	n.released[id] = m.GetAssignment().GetMigration().GetId()
	n.list = withoutReleased(n.list, n.released)
	n.mu.Unlock()
	if !answered {
		return nil
	}
	n.wake()
	return n.fabric.ReleaseStaleIPs()
}

// withoutReleased returns the networks without the floating IPs that this server has released. A
// server releases a machine's floating IPs just before the machine migrates. The released argument
// maps the ID of each such machine to the ID of its migration. A failed migration is removed from
// the machine's record, and the floating IPs then belong to this server again.
func withoutReleased(list []layout.Network, released map[string]string) []layout.Network {
	list = slices.Clone(list)
	for i, n := range list {
		list[i].FloatingIPs = slices.DeleteFunc(slices.Clone(n.FloatingIPs), func(a layout.FloatingIP) bool {
			return a.OutgoingMigration != "" && released[a.Machine] == a.OutgoingMigration
		})
	}
	return list
}

// wake triggers another iteration of runAnnouncements.
func (n *Reconciler) wake() {
	select {
	case n.wakeCh <- struct{}{}:
	default:
	}
}

// RunFloatingIPs passes the lease expiry to the kernel and announces this server's floating IPs
// until ctx is done. The last expiry set in the kernel survives a daemon restart.
func (n *Reconciler) RunFloatingIPs(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { n.runLease(ctx) }) // separately, so that a slow router cannot delay a renewal
	return n.runAnnouncements(ctx)
}

// routeCheckInterval is the longest time between updates of the BGP routes. It bounds the delay
// before a failed update is retried.
const routeCheckInterval = time.Second

// runAnnouncements keeps the BGP routes up to date, and announces floating IPs on the LAN when they
// are no longer fenced.
func (n *Reconciler) runAnnouncements(ctx context.Context) error {
	var check <-chan time.Time
	for {
		var flushed chan<- error
		select {
		case flushed = <-n.flushCh:
		case <-n.wakeCh:
		case <-check:
		case <-ctx.Done():
			return errors.Join(ctx.Err(), n.speaker.Update(nil))
		}
		routes, until := n.routes()
		if check = nil; len(routes) > 0 {
			check = time.After(min(until-boottime.Now(), routeCheckInterval))
		}
		err := n.speaker.Update(routes)
		if flushed != nil {
			flushed <- err
		}
		if err != nil {
			n.log.Warn("failed to update BGP routes for floating IPs", "err", err)
		}
		if n.revived.Swap(false) {
			n.fabric.AnnounceAll()
		}
	}
}

// serve implements fabric.Options.Serve.
func (n *Reconciler) serve(list []layout.Network) error {
	n.mu.Lock()
	if len(list) != len(n.served) {
		defer n.hostFirewall.Wake()
	}
	n.served = list
	n.mu.Unlock()
	n.wake()
	return n.services.Update(list)
}

// routes returns the floating IPs to announce to each router, and the time at which the first of
// them is fenced. An address is announced only while the lease or a permit covers it.
func (n *Reconciler) routes() (all map[layout.Router]bgp.Routes, until time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	all, until = map[layout.Router]bgp.Routes{}, boottime.Forever
	for _, r := range n.routers {
		all[r] = bgp.Routes{}
	}
	type way struct {
		bridge string
		is4    bool
	}
	hops := map[way]netip.Addr{} // many addresses share a next hop
	for _, a := range layout.ActiveFloatingIPs(withoutReleased(n.served, n.released)) {
		routes, known := all[a.Router]
		deadline := n.fence.Deadline(a.IP)
		if !known || deadline <= boottime.Now() {
			continue
		}
		until = min(until, deadline)
		by := way{a.Bridge, a.IP.Is4()}
		if _, asked := hops[by]; !asked {
			hops[by] = n.hop(a)
		}
		if hops[by].IsValid() { // fabric has already reported a missing next hop
			routes[a.IP] = hops[by]
		}
	}
	return all, until
}
