package filter

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestMachineCannotShadowAUDPPort(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	service, hostile, client := listenUDP(t, w.server, "0.0.0.0:9100"), listenUDP(t, w.machine, "0.0.0.0:9100"), listenUDP(t, w.outside, "0.0.0.0:5000")
	mapped, err := hostile.send(client, netip.MustParseAddrPort(externalAddress+":5000"), timeout)
	if err != nil || mapped.Port() < layout.FirstNATPortUDP {
		t.Errorf("the machine's datagram came from %v: %v", mapped, err)
	}
	if _, err := client.send(hostile, mapped, timeout); err != nil {
		t.Errorf("the machine got no reply: %v", err)
	}
	if _, err := client.send(service, netip.MustParseAddrPort("192.0.2.1:9100"), timeout); err != nil {
		t.Errorf("the server's port got no datagram: %v", err)
	}
}

// Conntrack skips an IPv6 authentication header (RFC 4302), but nftables takes it for the transport protocol.
func TestAuthenticationHeaderCannotChooseTheNATPort(t *testing.T) {
	w := newTestbed6(t)
	w.apply()
	hostile, client := listenUDP(t, w.machine, "[::]:700"), listenUDP(t, w.outside, "[::]:5000")
	w.server.Do(func() error { return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_checksum", []byte("0"), 0) })
	header, datagram := []byte{udp, 2, 15: 0}, []byte{700 >> 8, 700 & 0xff, 5000 >> 8, 5000 & 0xff, 0, 8, 1, 1}
	w.machine.Do(func() error {
		conn, err := net.Dial("ip6:51", externalAddress6)
		if err == nil {
			_, err = conn.Write(slices.Concat(header, datagram))
			err = errors.Join(err, conn.Close())
		}
		return err
	})
	mapped, err := hostile.send(client, netip.AddrPortFrom(netip.MustParseAddr(externalAddress6), 5000), timeout)
	if err != nil || mapped.Port() < layout.FirstNATPortUDP {
		t.Errorf("the machine's datagram came from %v: %v", mapped, err)
	}
}

func TestForgetConnections(t *testing.T) {
	w := newTestbed6(t)
	w.apply()
	machine, client := listenUDP(t, w.machine, ":9100"), listenUDP(t, w.outside, ":5000")
	for i, address := range []string{externalAddress, externalAddress6} {
		mapped, err := machine.send(client, netip.AddrPortFrom(netip.MustParseAddr(address), 5000), timeout)
		if err != nil {
			t.Fatal(err)
		}
		w.server.Do(func() error { return ForgetConnections([]netip.Prefix{w.network.Subnets[1-i]}) })
		if _, err := client.send(machine, mapped, timeout); err != nil {
			t.Errorf("%s: the flow of another subnet has ended: %v", address, err)
		}
		w.server.Do(func() error { return ForgetConnections([]netip.Prefix{w.network.Subnets[i]}) })
		if _, err := client.send(machine, mapped, blockedTimeout); err == nil {
			t.Errorf("%s: a reply in a forgotten flow has arrived", address)
		}
	}
}

// The server listens on the port that NAT has chosen for the machine's flow.
func TestMachineCannotShadowATCPPort(t *testing.T) {
	client := &net.TCPAddr{IP: net.ParseIP(externalAddress), Port: 5000}
	connect := func(h *networktest.Host, from *net.TCPAddr, to string, within time.Duration) (conn net.Conn, err error) {
		err = h.Try(func() (err error) {
			conn, err = (&net.Dialer{LocalAddr: from, Timeout: within}).DialContext(t.Context(), "tcp", to)
			return err
		})
		return conn, err
	}
	for state, ignored := range map[string]string{"opening": "syn", "established": "0x0"} {
		w := newTestbed(t)
		w.apply()
		nft(t, w.outside, "table ip t { chain out { type filter hook output priority 0; tcp flags & rst == rst drop; }; "+
			"chain in { type filter hook input priority 0; tcp flags == "+ignored+" drop; }; }")
		var ln net.Listener
		w.outside.Do(func() (err error) {
			ln, err = net.Listen("tcp", client.String())
			return err
		})
		var hostile sync.WaitGroup
		t.Cleanup(hostile.Wait)
		hostile.Go(func() {
			if conn, err := connect(w.machine, &net.TCPAddr{Port: 443}, client.String(), timeout); err == nil {
				t.Cleanup(func() { _ = conn.Close() })
			}
		})
		if state == "established" {
			hostile.Wait()
		}
		port := awaitNATPort(t, w.server)
		_ = ln.Close() // The client forgets the connection, and its RST is dropped.
		service := netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port).String()
		listen(t, w.server, service)
		if _, err := connect(w.outside, client, service, blockedTimeout); port < layout.FirstNATPortTCP || !os.IsTimeout(err) {
			t.Errorf("%s flow: a client's connection to port %d ended with %v, want a timeout", state, port, err)
		}
	}
}

// awaitNATPort returns the source port of the first TCP flow that a host has translated.
func awaitNATPort(t *testing.T, h *networktest.Host) uint16 {
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		var flows []*netlink.ConntrackFlow
		h.Do(func() (err error) {
			flows, err = netlink.ConntrackTableList(netlink.ConntrackTable, netlink.FAMILY_V4)
			return err
		})
		for _, f := range flows {
			if f.Forward.Protocol == tcp {
				return f.Reverse.DstPort
			}
		}
	}
	t.Fatal("the machine's SYN was dropped")
	return 0
}

func TestMachineCannotLowerThePathMTUBetweenServers(t *testing.T) {
	w := newTestbed(t)
	w.network.Underlay = layout.Underlay{Addresses: []netip.Addr{netip.MustParseAddr(externalAddress)}}
	w.apply()
	quote := func(destination string) []byte {
		return slices.Concat(make([]byte, 16), netip.MustParseAddr(destination).AsSlice(), []byte("forged"))
	}
	report := func(quoted []byte) (heard func() bool) {
		heard = w.server.Capture(w.network.Bridge(), quoted)
		w.machine.Do(func() error {
			conn, err := net.Dial("ip4:icmp", "10.7.0.1")
			if err == nil {
				_, err = conn.Write(slices.Concat([]byte{3, 4, 0, 0, 0, 0, 2, 40}, quoted))
				err = errors.Join(err, conn.Close())
			}
			return err
		})
		return heard
	}
	// A second fragment could replace the harmless address at the end of the first.
	fragmented := w.server.Capture(w.network.Bridge(), append(quote(webAddress), " in fragments"...))
	report(slices.Concat(quote(webAddress), []byte(" in fragments"), make([]byte, 2000)))
	forged, honest := report(quote(externalAddress)), report(quote(webAddress))
	for deadline := time.Now().Add(timeout); !honest() && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond)
	}
	if forged() || !honest() {
		t.Errorf("the server got an error about another server: %v; about the machine: %v", forged(), honest())
	}
	if fragmented() {
		t.Error("the server got a fragmented error")
	}
}

// The machine sends an error and then a ping. A raw socket gets the packets that pass the filter.
func TestServerAcceptsNoErrorsFromMachines(t *testing.T) {
	w := newTestbed6(t)
	w.apply()
	for _, tc := range []struct {
		network, gateway  string
		unreachable, ping byte
	}{{"ip4:icmp", "10.7.0.1", 3, 8}, {"ip6:ipv6-icmp", gateway6, 1, 128}} {
		var server net.PacketConn
		w.server.Do(func() (err error) {
			server, err = net.ListenPacket(tc.network, tc.gateway)
			return err
		})
		defer server.Close()
		w.machine.Do(func() error {
			conn, err := net.Dial(tc.network, tc.gateway)
			if err != nil {
				return err
			}
			_, errorErr := conn.Write(append([]byte{tc.unreachable}, make([]byte, 63)...))
			_, pingErr := conn.Write(append([]byte{tc.ping}, make([]byte, 63)...))
			return errors.Join(errorErr, pingErr, conn.Close(), server.SetDeadline(time.Now().Add(timeout)))
		})
		for message := make([]byte, 1500); message[0] != tc.ping; {
			if _, _, err := server.ReadFrom(message); err != nil || message[0] == tc.unreachable {
				t.Fatalf("%s: the server got type %d: %v", tc.network, message[0], err)
			}
		}
	}
}

func TestDHCPStaysInItsNetwork(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	to := netip.MustParseAddrPort(externalAddress + ":67")
	if _, err := listenUDP(t, w.machine, "0.0.0.0:68").send(listenUDP(t, w.outside, "0.0.0.0:67"), to, blockedTimeout); err == nil {
		t.Error("a datagram that no firewall rule can stop has left the network")
	}
}
