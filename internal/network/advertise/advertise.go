// Package advertise tells machines that their network has IPv6, where the way out is, and
// that their addresses are asked for by DHCP (RFC 4861).
//
// What lives here: the router advertisement of a network, a function on values, and when it is
// sent. What must not: the choice of addresses (dhcp has them from the catalog).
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
	// every is how often all are told. Who does not want to wait asks.
	every = 200 * time.Second
	// lifetime is how long it holds, if nothing more is heard.
	lifetime = 30 * time.Minute
)

// The machines on a link, and the routers.
var (
	all     = netip.MustParseAddr("ff02::1")
	routers = netip.MustParseAddr("ff02::2")
)

// service is that of one network.
type service struct {
	*ndp.Conn
	now   func() layout.Network
	mac   net.HardwareAddr
	ended chan struct{}
}

// Begin tells on a network's bridge (gateway.Begin).
func Begin(now func() layout.Network) (io.Closer, error) {
	if !now().HasIPv6() {
		return io.NopCloser(nil), nil
	}
	bridge, err := net.InterfaceByName(now().Bridge())
	if err != nil {
		return nil, err
	}
	numbered := *bridge
	numbered.Name = strconv.Itoa(bridge.Index) // Go remembers names for a minute, and it may be new
	conn, _, err := ndp.Listen(&numbered, ndp.Addr(ipam.Link.String()))
	if err != nil {
		return nil, err
	}
	s := &service{conn, now, bridge.HardwareAddr, make(chan struct{})}
	var only ipv6.ICMPFilter
	only.SetAll(true)
	only.Accept(ipv6.ICMPTypeRouterSolicitation)
	if err = conn.SetICMPFilter(&only); err == nil {
		err = conn.JoinGroup(routers)
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	go s.answer()
	go s.repeat()
	return s, nil
}

// Close implements io.Closer.
func (s *service) Close() error {
	close(s.ended)
	return s.Conn.Close()
}

// answer ends when the socket is closed.
func (s *service) answer() {
	for {
		_, _, from, err := s.ReadFrom()
		if err != nil {
			return
		}
		if from.IsUnspecified() { // it has no address yet
			from = all
		}
		s.tell(from)
	}
}

func (s *service) repeat() {
	again := time.NewTicker(every)
	defer again.Stop()
	for {
		s.tell(all)
		select {
		case <-again.C:
		case <-s.ended:
			return
		}
	}
}

func (s *service) tell(whom netip.Addr) {
	_ = s.WriteTo(advertisement(s.now(), s.mac), nil, whom) // who hears nothing asks again
}

// advertisement is what machines in a network are told. mac is the gateway's.
func advertisement(n layout.Network, mac net.HardwareAddr) *ndp.RouterAdvertisement {
	a := &ndp.RouterAdvertisement{
		CurrentHopLimit: 64, ManagedConfiguration: true, OtherConfiguration: true, RouterLifetime: lifetime,
	}
	if n.Isolated {
		a.RouterLifetime = 0 // it is no way out
	}
	a.Options = []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Source, Addr: mac}, ndp.NewMTU(uint32(n.MTU()))}
	for _, p := range n.Subnets {
		if p.Addr().Is6() {
			a.Options = append(a.Options,
				// Nobody makes an address of it himself: others would not find him.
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
