package network

import (
	"errors"

	"github.com/argon-cluster/argon/internal/network/advertise"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/dns"
	"github.com/argon-cluster/argon/internal/network/gateway"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Services runs DHCP, DNS and router advertisements on networks whose devices already exist. It is
// safe for concurrent use.
type Services []*gateway.Set

// NewServices returns Services that serve no network yet.
func NewServices() Services {
	return Services{
		gateway.New(dhcp.Start), gateway.New(dhcp.Start6), gateway.New(advertise.Start), gateway.New(dns.Start),
		gateway.NewPerDevice(layout.Network.DHCPTaps, dhcp.StartOnDevice),
	}
}

// Update serves the given networks, and stops serving all others.
func (s Services) Update(list []layout.Network) error {
	var failed []error
	for _, set := range s {
		failed = append(failed, set.Update(list))
	}
	return errors.Join(failed...)
}

// Served returns the networks that are configured in the kernel. The caller must not modify them.
func (n *Reconciler) Served() []layout.Network {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.served
}
