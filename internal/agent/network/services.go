package network

import (
	"errors"
	"io"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/network/advertise"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/dns"
	"github.com/argon-cluster/argon/internal/network/gateway"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Services runs DHCP, DNS and router advertisements on networks whose devices already exist. It is
// safe for concurrent use.
type Services struct {
	sets     []*gateway.Set
	networks atomic.Pointer[[]layout.Network]
}

// NewServices returns Services that serve no network yet.
func NewServices() *Services {
	s := &Services{}
	startDNS := func(now func() layout.Network) (io.Closer, error) {
		return dns.Start(now, func() []layout.Network { return *s.networks.Load() })
	}
	s.sets = []*gateway.Set{
		gateway.New(dhcp.Start), gateway.New(dhcp.Start6), gateway.New(advertise.Start), gateway.New(startDNS),
		gateway.NewPerDevice(layout.Network.DHCPTaps, dhcp.StartOnDevice),
	}
	return s
}

// Update serves the given networks, and stops serving all others.
func (s *Services) Update(list []layout.Network) error {
	s.networks.Store(&list)
	var failed []error
	for _, set := range s.sets {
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
