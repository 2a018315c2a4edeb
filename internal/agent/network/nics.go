package network

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file manages the host's NICs. Some are added to bridges that connect machines to the
// server's own network.

// RunNICs reconciles the NIC bridges until ctx is done, and leaves them in place afterwards.
func (n *Reconciler) RunNICs(ctx context.Context) error {
	for !n.possible() {
		if backoff.Sleep(ctx, capability.MinDelay) != nil {
			return nil
		}
	}
	return n.nics.Run(ctx, n.desiredNICs)
}

func (n *Reconciler) desiredNICs() (hostnic.DesiredState, <-chan struct{}) {
	changed, st := n.view.ChangedAmong(catalog.KindNetwork, catalog.KindServer), n.view.State()
	w := hostnic.DesiredState{Bridges: layout.NICBridges(st)}
	if len(w.Bridges) == 0 {
		return w, changed
	}
	for s := range st.Servers.Values() {
		if s.GetMeta().GetId() != n.serverID {
			w.Peers = append(w.Peers, net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort()))))
		}
	}
	slices.Sort(w.Peers)
	return w, changed
}

// NICs returns the host's NICs for this server's record.
func (n *Reconciler) NICs() (list []*argonv1.HostNic) {
	if !n.possible() {
		return nil
	}
	own, _ := netip.ParseAddr(n.view.State().Servers.Get(n.serverID).GetAddress())
	nics, err := hostnic.List(own)
	if err != nil {
		n.log.Warn("failed to list host NICs", "err", err)
		return n.view.State().Servers.Get(n.serverID).GetNics()
	}
	for _, c := range nics {
		list = append(list, &argonv1.HostNic{Name: c.Name, Own: c.Own, Problem: n.nics.Problem(c.Name)})
	}
	return list
}
