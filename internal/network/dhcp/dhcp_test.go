package dhcp

import (
	"net"
	"net/netip"
	"testing"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

const mac = "52:54:00:00:00:02"

func shop() layout.Network {
	return layout.Network{
		Name: "shop", Number: 1, Subnets: []netip.Prefix{netip.MustParsePrefix("10.7.0.0/24")},
		Members: []layout.Member{
			{Machine: "web", MAC: mac, Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.2")}, Tap: "x"},
			{Machine: "far", MAC: "52:54:00:00:00:03", Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.3")}},
		},
	}
}

// newRequest returns a DHCP request from the given MAC address.
func newRequest(t *testing.T, mac string, kind dhcpv4.MessageType, more ...dhcpv4.Modifier) *dhcpv4.DHCPv4 {
	hardware, err := net.ParseMAC(mac)
	if err != nil {
		t.Fatal(err)
	}
	m, err := dhcpv4.New(append(more, dhcpv4.WithHwAddr(hardware), dhcpv4.WithMessageType(kind))...)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestAnswer(t *testing.T) {
	wants := func(ip string) dhcpv4.Modifier {
		return dhcpv4.WithOption(dhcpv4.OptRequestedIPAddress(net.ParseIP(ip)))
	}
	for what, tc := range map[string]struct {
		question *dhcpv4.DHCPv4
		want     dhcpv4.MessageType // MessageTypeNone means no reply
		address  string
	}{
		"discover":                   {newRequest(t, mac, dhcpv4.MessageTypeDiscover), dhcpv4.MessageTypeOffer, "10.7.0.2"},
		"request":                    {newRequest(t, mac, dhcpv4.MessageTypeRequest, wants("10.7.0.2")), dhcpv4.MessageTypeAck, "10.7.0.2"},
		"renew":                      {newRequest(t, mac, dhcpv4.MessageTypeRequest, dhcpv4.WithClientIP(net.ParseIP("10.7.0.2"))), dhcpv4.MessageTypeAck, "10.7.0.2"},
		"request of another address": {newRequest(t, mac, dhcpv4.MessageTypeRequest, wants("10.7.0.3")), dhcpv4.MessageTypeNak, "0.0.0.0"},
		"request to another server": {newRequest(t, mac, dhcpv4.MessageTypeRequest, wants("10.7.0.2"),
			dhcpv4.WithOption(dhcpv4.OptServerIdentifier(net.ParseIP("10.7.0.9")))), dhcpv4.MessageTypeNone, ""},
		"release":                   {newRequest(t, mac, dhcpv4.MessageTypeRelease), dhcpv4.MessageTypeNone, ""},
		"machine on another server": {newRequest(t, "52:54:00:00:00:03", dhcpv4.MessageTypeDiscover), dhcpv4.MessageTypeNone, ""},
		"unknown MAC address":       {newRequest(t, "52:54:00:00:00:04", dhcpv4.MessageTypeDiscover), dhcpv4.MessageTypeNone, ""},
		"inform":                    {newRequest(t, mac, dhcpv4.MessageTypeInform), dhcpv4.MessageTypeAck, "0.0.0.0"},
	} {
		got := replyTo(shop(), tc.question)
		if got == nil != (tc.want == dhcpv4.MessageTypeNone) || got != nil && (got.MessageType() != tc.want || got.YourIPAddr.String() != tc.address) {
			t.Errorf("%s: %v", what, got)
		}
	}
	isolated := shop()
	isolated.Isolated = true
	if got := replyTo(isolated, newRequest(t, mac, dhcpv4.MessageTypeDiscover)); got.Router() != nil {
		t.Errorf("isolated network has a router option: %v", got.Router())
	}
}

// TestStart checks that a real client gets its address over a veth pair.
func TestStart(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	network := shop()
	networktest.Connect(server, networktest.End{Name: network.Bridge(), Address: "10.7.0.1/24"}, machine, networktest.End{Name: "eth0", MAC: mac})
	server.Do(func() error {
		s, err := Start(func() layout.Network { return network })
		if err == nil {
			t.Cleanup(func() { _ = s.Close() })
		}
		return err
	})
	machine.Do(func() error {
		c, err := nclient4.New("eth0")
		if err != nil {
			return err
		}
		defer c.Close()
		lease, err := c.Request(t.Context())
		if err != nil {
			return err
		}
		a := lease.ACK
		if a.YourIPAddr.String() != "10.7.0.2" || a.HostName() != "web" || a.DomainName() != "shop.argon" || a.Router()[0].String() != "10.7.0.1" || a.DNS()[0].String() != "10.7.0.1" {
			t.Errorf("unexpected reply: %s", a.Summary())
		}
		return nil
	})
}
