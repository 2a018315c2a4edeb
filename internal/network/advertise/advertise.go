// Package advertise sends IPv6 router advertisements (RFC 4861). They announce a network's prefix
// and default router, and direct machines to get their addresses by DHCPv6.
//
// The package builds the advertisement, as a pure function of the network, and decides when to send
// it. Addresses are assigned by package dhcp from the catalog.
package advertise

import (
	"io"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/mdlayher/ndp"
	"golang.org/x/net/ipv6"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// advertiseInterval is the interval between unsolicited advertisements. A host that needs one
	// sooner sends a router solicitation.
	advertiseInterval = 200 * time.Second
	// lifetime is how long an advertisement stays valid without being refreshed.
	lifetime = 30 * time.Minute
)

// The all-nodes and all-routers multicast addresses.
var (
	allNodes   = netip.MustParseAddr("ff02::1")
	allRouters = netip.MustParseAddr("ff02::2")
)

// service sends the advertisements of one network.
type service struct {
	*ndp.Conn
	now   func() layout.Network
	mac   net.HardwareAddr
	ended chan struct{}
}

// Start starts sending advertisements on a network's bridge. It has the signature that package
// gateway uses to start services.
func Start(now func() layout.Network) (io.Closer, error) {
	if !now().HasIPv6() {
		return io.NopCloser(nil), nil
	}
	bridge, err := net.InterfaceByName(now().Bridge())
	if err != nil {
		return nil, err
	}
	numbered := *bridge
	// Use the index as the name: Go caches interface names for a minute, and the bridge may be newer than the cache.
	numbered.Name = strconv.Itoa(bridge.Index)
	conn, _, err := ndp.Listen(&numbered, ndp.Addr(ipam.LinkLocalGateway.String()))
	if err != nil {
		return nil, err
	}
	s := &service{conn, now, bridge.HardwareAddr, make(chan struct{})}
	var only ipv6.ICMPFilter
	only.SetAll(true)
	only.Accept(ipv6.ICMPTypeRouterSolicitation)
	if err = conn.SetICMPFilter(&only); err == nil {
		err = conn.JoinGroup(allRouters)
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	go s.answerSolicitations()
	go s.advertisePeriodically()
	return s, nil
}

// Close implements io.Closer.
func (s *service) Close() error {
	close(s.ended)
	return s.Conn.Close()
}

// answerSolicitations replies to router solicitations until the socket is closed.
func (s *service) answerSolicitations() {
	for {
		_, _, from, err := s.ReadFrom()
		if err != nil {
			return
		}
		if from.IsUnspecified() { // the host has no address yet
			from = allNodes
		}
		s.send(from)
	}
}

func (s *service) advertisePeriodically() {
	again := time.NewTicker(advertiseInterval)
	defer again.Stop()
	for {
		s.send(allNodes)
		select {
		case <-again.C:
		case <-s.ended:
			return
		}
	}
}

func (s *service) send(dst netip.Addr) {
	_ = s.WriteTo(advertisement(s.now(), s.mac), nil, dst) // the host solicits again if this is lost
}

// advertisement returns a network's router advertisement. mac is the gateway's MAC address.
func advertisement(n layout.Network, mac net.HardwareAddr) *ndp.RouterAdvertisement {
	a := &ndp.RouterAdvertisement{
		CurrentHopLimit: 64, ManagedConfiguration: true, OtherConfiguration: true, RouterLifetime: lifetime,
	}
	if n.Isolated {
		a.RouterLifetime = 0 // not a default router
	}
	a.Options = []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Source, Addr: mac}, ndp.NewMTU(uint32(n.MTU()))}
	for _, p := range n.Subnets {
		if p.Addr().Is6() {
			a.Options = append(a.Options,
				// SLAAC is disabled, because other machines could not reach a self-assigned
				// address.
				&ndp.PrefixInformation{
					Prefix: p.Addr(), PrefixLength: uint8(p.Bits()), OnLink: true,
					ValidLifetime: ndp.Infinity, PreferredLifetime: ndp.Infinity,
				},
				&ndp.RecursiveDNSServer{Lifetime: lifetime, Servers: []netip.Addr{ipam.Gateway(p)}})
		}
	}
	a.Options = append(a.Options, &ndp.DNSSearchList{Lifetime: lifetime, DomainNames: []string{n.Name + "." + dhcp.Domain}})
	return a
}
