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

// This file: what this server does for addresses outside that lead to its machines, beside what
// it does for networks.

// Release implements agent/machine.Networks.
func (n *Reconciler) Release(m *argonv1.Machine) error {
	id := m.GetMeta().GetId()
	n.mu.Lock()
	answered := slices.ContainsFunc(layout.Answered(n.list), func(a layout.Address) bool { return a.Machine == id })
	if answered {
		n.released[id] = m.GetAssignment().GetMigration().GetId()
		n.list = answerable(n.list, n.released)
	}
	n.mu.Unlock()
	if !answered {
		return nil
	}
	n.wake()
	return n.fabric.Settle()
}

// answerable are the networks without the addresses that this server has let go of, as their
// machines are about to be another's. released has the migrations by which they leave: when one
// has failed, its order is gone from the record, and the address is this server's again.
func answerable(list []layout.Network, released map[string]string) []layout.Network {
	list = slices.Clone(list)
	for i, n := range list {
		list[i].Addresses = slices.DeleteFunc(slices.Clone(n.Addresses), func(a layout.Address) bool {
			return a.Leaves != "" && released[a.Machine] == a.Leaves
		})
	}
	return list
}

// LeaseRenewed hears until when this server holds its lease. It does not wait for the kernel: the next
// renewal must not.
func (n *Reconciler) LeaseRenewed(until time.Duration) {
	for old := n.lease.Load(); int64(until) > old && !n.lease.CompareAndSwap(old, int64(until)); old = n.lease.Load() {
	}
	n.wake()
}

// LimitLease makes the kernel stop answering for floating IPs no later than until (CLOCK_BOOTTIME).
func (n *Reconciler) LimitLease(until time.Duration) error { return n.addresses.Limit(until) }

// wake has RunFloatingIPs look again.
func (n *Reconciler) wake() {
	select {
	case n.longer <- struct{}{}:
	default:
	}
}

// RunFloatingIPs tells the kernel how long this server answers for addresses, and routers for which
// ones, until ctx ends. What the kernel was told last holds over a restart.
func (n *Reconciler) RunFloatingIPs(ctx context.Context) error {
	for {
		var ended <-chan time.Time
		if left := time.Duration(n.lease.Load()) - boottime.Now(); left > 0 {
			ended = time.After(left)
		}
		select {
		case <-n.longer:
		case <-ended:
		case <-ctx.Done():
		}
		if err := n.addresses.Extend(time.Duration(n.lease.Load())); err != nil {
			n.log.Warn("this server may cease to answer for addresses that lead to its machines", "err", err)
		}
		if ctx.Err() != nil {
			return errors.Join(ctx.Err(), n.speaker.Update(nil))
		}
		if err := n.speaker.Update(n.routes()); err != nil {
			n.log.Warn("routers may not find addresses that lead to this server's machines", "err", err)
		}
	}
}

// serve implements fabric.Options.Serve.
func (n *Reconciler) serve(list []layout.Network) error {
	n.mu.Lock()
	n.served = list
	n.mu.Unlock()
	n.wake()
	return n.answer(list)
}

// routes are the addresses that each router is to lead here: none without the lease.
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
	hops := map[way]netip.Addr{} // many have the same
	for _, a := range layout.Answered(answerable(n.served, n.released)) {
		routes, known := all[a.Router]
		if !known {
			continue
		}
		by := way{a.Bridge, a.IP.Is4()}
		if _, asked := hops[by]; !asked {
			hops[by] = n.hop(a)
		}
		if hops[by].IsValid() { // where there is none, fabric has said so
			routes[a.IP] = hops[by]
		}
	}
	return all
}
