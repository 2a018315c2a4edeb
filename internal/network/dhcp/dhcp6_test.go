package dhcp

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv6"
	"github.com/insomniacslk/dhcp/dhcpv6/nclient6"
	"github.com/insomniacslk/dhcp/iana"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// shop6 returns the same test network as the shop function, with IPv6 addresses added.
func shop6() layout.Network {
	n := shop()
	n.Subnets = append(n.Subnets, netip.MustParsePrefix("fd07::/64"))
	for i, a := range []string{"fd07::2", "fd07::3"} {
		n.Members[i].Addresses = append(n.Members[i].Addresses, netip.MustParseAddr(a))
	}
	return n
}

func TestAnswer6(t *testing.T) {
	gateway, other := net.HardwareAddr{2, 0, 0, 0, 0, 1}, net.HardwareAddr{2, 0, 0, 0, 0, 2}
	asks := func(kind dhcpv6.MessageType, more ...dhcpv6.Modifier) *dhcpv6.Message {
		// Build the client identifier (DUID) from a MAC address that is not the machine's, because
		// the server must not rely on the DUID.
		m, err := dhcpv6.NewSolicit(other, more...)
		if err != nil {
			t.Fatal(err)
		}
		m.MessageType = kind
		return m
	}
	has := func(a string) dhcpv6.Modifier {
		return dhcpv6.WithIANA(dhcpv6.OptIAAddress{IPv6Addr: net.ParseIP(a)})
	}
	chose := func(mac net.HardwareAddr) dhcpv6.Modifier {
		return dhcpv6.WithServerID(&dhcpv6.DUIDLL{HWType: iana.HWTypeEthernet, LinkLayerAddr: mac})
	}
	const none = dhcpv6.MessageTypeNone
	for what, tc := range map[string]struct {
		mac      string
		question *dhcpv6.Message
		want     dhcpv6.MessageType // none means no reply
		address  string
		status   iana.StatusCode
	}{
		"solicit":                            {mac, asks(dhcpv6.MessageTypeSolicit), dhcpv6.MessageTypeAdvertise, "fd07::2", 0},
		"rapid commit":                       {mac, asks(dhcpv6.MessageTypeSolicit, dhcpv6.WithRapidCommit), dhcpv6.MessageTypeReply, "fd07::2", 0},
		"request":                            {mac, asks(dhcpv6.MessageTypeRequest, chose(gateway)), dhcpv6.MessageTypeReply, "fd07::2", 0},
		"renew of another address":           {mac, asks(dhcpv6.MessageTypeRenew, chose(gateway), has("fd07::9")), dhcpv6.MessageTypeReply, "fd07::2", 0},
		"request to another server":          {mac, asks(dhcpv6.MessageTypeRequest, chose(other)), none, "", 0},
		"confirm own address":                {mac, asks(dhcpv6.MessageTypeConfirm, has("fd07::2")), dhcpv6.MessageTypeReply, "", iana.StatusSuccess},
		"confirm address of another network": {mac, asks(dhcpv6.MessageTypeConfirm, has("fd08::2")), dhcpv6.MessageTypeReply, "", iana.StatusNotOnLink},
		"release":                            {mac, asks(dhcpv6.MessageTypeRelease, chose(gateway)), dhcpv6.MessageTypeReply, "", iana.StatusSuccess},
		"information request":                {mac, &dhcpv6.Message{MessageType: dhcpv6.MessageTypeInformationRequest}, dhcpv6.MessageTypeReply, "", 0},
		"reply from a client":                {mac, asks(dhcpv6.MessageTypeReply), none, "", 0},
		"machine on another server":          {"52:54:00:00:00:03", asks(dhcpv6.MessageTypeSolicit), none, "", 0},
		"unknown MAC address":                {"52:54:00:00:00:04", asks(dhcpv6.MessageTypeSolicit), none, "", 0},
	} {
		got := replyTo6(shop6(), tc.mac, gateway, tc.question)
		if got == nil {
			if tc.want != none {
				t.Errorf("%s: no reply", what)
			}
			continue
		}
		address := ""
		if ia := got.Options.OneIANA(); ia != nil {
			address = ia.Options.OneAddress().IPv6Addr.String()
		}
		var status iana.StatusCode
		if s := got.Options.Status(); s != nil {
			status = s.StatusCode
		}
		if got.MessageType != tc.want || address != tc.address || status != tc.status {
			t.Errorf("%s: %s", what, got.Summary())
		}
	}
	if got := replyTo6(shop(), mac, gateway, asks(dhcpv6.MessageTypeSolicit)); got != nil {
		t.Errorf("got a reply in a network without IPv6: %s", got.Summary())
	}
}

// TestStart6 checks that a real client gets its address over a veth pair.
func TestStart6(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	network := shop6()
	bridge := networktest.End{Name: network.Bridge(), Address: "fe80::1/64"}
	networktest.Connect(server, bridge, machine, networktest.End{Name: "eth0", MAC: mac, Address: "fe80::77/64"})
	server.Do(func() error {
		s, err := Start6(func() layout.Network { return network })
		if err == nil {
			t.Cleanup(func() { _ = s.Close() })
		}
		return err
	})
	// The server must survive an outage of its link.
	server.Do(func() error {
		link, err := netlink.LinkByName(bridge.Name)
		if err != nil {
			return err
		}
		return errors.Join(netlink.LinkSetDown(link), bridge.Up())
	})
	machine.Do(func() error {
		conn, err := net.ListenUDP("udp6", &net.UDPAddr{IP: net.ParseIP("fe80::77"), Port: dhcpv6.DefaultClientPort, Zone: "eth0"})
		if err != nil {
			return err
		}
		eth0, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		c, err := nclient6.NewWithConn(conn, net.HardwareAddr{2, 0, 0, 0, 0, 9}, nclient6.WithBroadcastAddr(&net.UDPAddr{
			IP: dhcpv6.AllDHCPRelayAgentsAndServers, Port: dhcpv6.DefaultServerPort, Zone: eth0.Name,
		}))
		if err != nil {
			return err
		}
		defer c.Close()
		got, err := c.RapidSolicit(t.Context())
		for deadline := time.Now().Add(30 * time.Second); err != nil && time.Now().Before(deadline); { // the link takes a moment to come up
			time.Sleep(10 * time.Millisecond)
			got, err = c.RapidSolicit(t.Context())
		}
		if err != nil {
			return err
		}
		if a := got.Options.OneIANA().Options.OneAddress().IPv6Addr.String(); a != "fd07::2" || got.Options.DNS()[0].String() != "fd07::1" || got.Options.DomainSearchList().Labels[0] != "shop.argon" {
			t.Errorf("unexpected reply: %s", got.Summary())
		}
		return nil
	})
}
