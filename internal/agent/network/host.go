package network

import (
	"context"
	"log/slog"
	"net/netip"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/filter"
)

// RunHostFirewall keeps the host's other firewalls open for the networks until ctx is done.
func (n *Reconciler) RunHostFirewall(ctx context.Context) error { return n.hostFirewall.Run(ctx) }

// ObserveHost sets the routes, the link MTU and the firewall conflicts in this server's record.
func (n *Reconciler) ObserveHost(s *argonv1.Server) {
	if !n.possible() {
		return
	}
	own, _ := netip.ParseAddr(n.view.State().Servers.Get(n.serverID).GetAddress())
	s.HostRoutes, s.LinkMtu, s.FirewallConflicts = HostRoutes(n.log), uint32(fabric.LinkMTU(own)), n.hostFirewall.Conflicts()
}

// HostRoutes returns the host's routes for this server's record.
func HostRoutes(log *slog.Logger) []string {
	list, err := fabric.HostRoutes()
	if err != nil {
		log.Warn("failed to list host routes", "err", err)
	}
	return list
}

// SpoofedPackets returns the number of packets that anti-spoofing has dropped, by tap device.
func (n *Reconciler) SpoofedPackets() (map[string]uint64, error) {
	if len(n.Served()) == 0 {
		return map[string]uint64{}, nil
	}
	return filter.SpoofedPackets()
}
