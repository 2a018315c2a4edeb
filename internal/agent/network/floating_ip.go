package network

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/bgp"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file manages the floating IPs of this server's machines.

// Release implements agent/machine.Networks.
func (n *Reconciler) Release(m *argonv1.Machine) error {
	id := m.GetMeta().GetId()
	n.mu.Lock()
	answered := slices.ContainsFunc(layout.ActiveFloatingIPs(n.list), func(a layout.FloatingIP) bool { return a.Machine == id })
	if answered {
		n.released[id] = m.GetAssignment().GetMigration().GetId()
		n.list = withoutReleased(n.list, n.released)
	}
	n.mu.Unlock()
	if !answered {
		return nil
	}
	n.wake()
	return n.fabric.ReleaseStaleIPs()
}

// withoutReleased returns the networks without the floating IPs that this server has given up
// because their machines are about to migrate. The released argument maps the IDs of those machines
// to migration IDs. If a migration fails, it disappears from the machine's record and the floating
// IP belongs to this server again.
func withoutReleased(list []layout.Network, released map[string]string) []layout.Network {
	list = slices.Clone(list)
	for i, n := range list {
		list[i].FloatingIPs = slices.DeleteFunc(slices.Clone(n.FloatingIPs), func(a layout.FloatingIP) bool {
			return a.OutgoingMigration != "" && released[a.Machine] == a.OutgoingMigration
		})
	}
	return list
}

// LeaseRenewed records the new expiry of this server's lease. It does not wait for the kernel,
// because that could delay the next renewal.
func (n *Reconciler) LeaseRenewed(until time.Duration) {
	for old := n.lease.Load(); int64(until) > old && !n.lease.CompareAndSwap(old, int64(until)); old = n.lease.Load() {
	}
	n.wake()
}

// LimitLease sets the latest time, on CLOCK_BOOTTIME, at which the kernel stops answering for this
// server's floating IPs.
func (n *Reconciler) LimitLease(until time.Duration) error { return n.addresses.Limit(until) }

// wake triggers another iteration of RunFloatingIPs.
func (n *Reconciler) wake() {
	select {
	case n.wakeCh <- struct{}{}:
	default:
	}
}

// RunFloatingIPs passes the lease expiry to the kernel and announces this server's floating IPs to
// routers until ctx is done. The last expiry set in the kernel survives a daemon restart.
func (n *Reconciler) RunFloatingIPs(ctx context.Context) error {
	for {
		var ended <-chan time.Time
		if left := time.Duration(n.lease.Load()) - boottime.Now(); left > 0 {
			ended = time.After(left)
		}
		select {
		case <-n.wakeCh:
		case <-ended:
		case <-ctx.Done():
		}
		if err := n.addresses.Extend(time.Duration(n.lease.Load())); err != nil {
			n.log.Warn("failed to extend floating IP expiry; this server may stop answering for its floating IPs", "err", err)
		}
		if ctx.Err() != nil {
			return errors.Join(ctx.Err(), n.speaker.Update(nil))
		}
		if err := n.speaker.Update(n.routes()); err != nil {
			n.log.Warn("failed to update BGP routes for floating IPs", "err", err)
		}
	}
}

// serve implements fabric.Options.Serve.
func (n *Reconciler) serve(list []layout.Network) error {
	n.mu.Lock()
	n.served = list
	n.mu.Unlock()
	n.wake()
	return n.updateServices(list)
}

// routes returns the floating IPs to announce to each router. Nothing is announced while this
// server does not hold its lease.
func (n *Reconciler) routes() map[layout.Router]bgp.Routes {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := map[layout.Router]bgp.Routes{}
	for _, r := range n.routers {
		all[r] = bgp.Routes{}
	}
	if time.Duration(n.lease.Load()) <= boottime.Now() {
		return all
	}
	type way struct {
		bridge string
		is4    bool
	}
	hops := map[way]netip.Addr{} // many addresses share a next hop
	for _, a := range layout.ActiveFloatingIPs(withoutReleased(n.served, n.released)) {
		routes, known := all[a.Router]
		if !known {
			continue
		}
		by := way{a.Bridge, a.IP.Is4()}
		if _, asked := hops[by]; !asked {
			hops[by] = n.hop(a)
		}
		if hops[by].IsValid() { // fabric has already reported a missing next hop
			routes[a.IP] = hops[by]
		}
	}
	return all
}
