package filter

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func bindUDP(t *testing.T, h *networktest.Host, port int) (conn *net.UDPConn) {
	h.Do(func() (err error) {
		conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: port})
		return err
	})
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// deliver sends a datagram to an address, and returns its source as the receiver sees it.
func deliver(from, receiver *net.UDPConn, to netip.AddrPort, within time.Duration) (netip.AddrPort, error) {
	_, err := from.WriteToUDPAddrPort([]byte("x"), to)
	if err = errors.Join(err, receiver.SetReadDeadline(time.Now().Add(within))); err != nil {
		return netip.AddrPort{}, err
	}
	_, source, err := receiver.ReadFromUDPAddrPort(make([]byte, 1))
	return source, err
}

func TestMachineCannotShadowAUDPPort(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	service, hostile, client := bindUDP(t, w.server, 9100), bindUDP(t, w.machine, 9100), bindUDP(t, w.outside, 5000)
	mapped, err := deliver(hostile, client, netip.MustParseAddrPort(externalAddress+":5000"), timeout)
	if err != nil || mapped.Port() < layout.FirstNATPortUDP {
		t.Errorf("the machine's datagram came from %v: %v", mapped, err)
	}
	if _, err := deliver(client, hostile, mapped, timeout); err != nil {
		t.Errorf("the machine got no reply: %v", err)
	}
	if _, err := deliver(client, service, netip.MustParseAddrPort("192.0.2.1:9100"), timeout); err != nil {
		t.Errorf("the server's port got no datagram: %v", err)
	}
}

func TestMachineCannotShadowATCPPort(t *testing.T) {
	for _, port := range []int{443, layout.FirstNATPortTCP} {
		w := newTestbed(t)
		w.apply()
		// An RST would end the machine's flow.
		nft(t, w.outside, "table ip t { chain in { type filter hook input priority 0; tcp flags == syn drop; }; }")
		service, client := &net.TCPAddr{IP: net.ParseIP("192.0.2.1"), Port: port}, &net.TCPAddr{IP: net.ParseIP(externalAddress), Port: 5000}
		listen(t, w.server, service.String())
		planted := w.outside.Capture("eth0", []byte{192, 0, 2, 1, 192, 0, 2, 9}) // the addresses of an IP header
		intercepted := w.machine.Capture("eth0", []byte{192, 0, 2, 9, 10, 7, 0, 2})
		connect := func(h *networktest.Host, from *net.TCPAddr, to net.Addr, within time.Duration) error {
			return h.Try(func() error {
				conn, err := (&net.Dialer{LocalAddr: from, Timeout: within}).DialContext(t.Context(), "tcp", to.String())
				if err == nil {
					err = conn.Close()
				}
				return err
			})
		}
		var hostile sync.WaitGroup
		t.Cleanup(hostile.Wait)
		hostile.Go(func() { _ = connect(w.machine, &net.TCPAddr{Port: port}, client, timeout) })
		for deadline := time.Now().Add(timeout); !planted(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("the machine's SYN was dropped")
			}
		}
		if port >= layout.FirstNATPortTCP {
			_ = connect(w.outside, client, service, blockedTimeout)
		} else if err := connect(w.outside, client, service, timeout); err != nil {
			t.Errorf("port %d: %v", port, err)
		}
		if intercepted() {
			t.Errorf("port %d: the client's packets went to the machine", port)
		}
	}
}

func TestDHCPStaysInItsNetwork(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	to := netip.MustParseAddrPort(externalAddress + ":67")
	if _, err := deliver(bindUDP(t, w.machine, 68), bindUDP(t, w.outside, 67), to, blockedTimeout); err == nil {
		t.Error("a datagram that no firewall rule can stop has left the network")
	}
}
