package filter

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestClusterPortsAreClosed(t *testing.T) {
	const server4, server6, stranger = "10.7.0.3", "fd07::3", "10.7.0.33"
	// Use a large cluster, so that the address set needs several netlink messages.
	underlay := layout.Underlay{Ports: []uint16{7440}}
	for i := range 5000 {
		underlay.Addresses = append(underlay.Addresses, netip.AddrFrom4([4]byte{10, 99, byte(i >> 8), byte(i)}))
	}
	for _, a := range []string{externalAddress, server4, server6} {
		underlay.Addresses = append(underlay.Addresses, netip.MustParseAddr(a))
	}
	check := func(t *testing.T, w *testbed, open, closed []string) {
		w.network.Underlay = underlay
		w.apply()
		for _, to := range open {
			if !reaches(t, w.machine, "", to) {
				t.Errorf("cannot connect to %s", to)
			}
		}
		for _, to := range closed {
			if !blocked(t, w.machine, "", to) {
				t.Errorf("connected to cluster port %s", to)
			}
		}
	}
	addAddress := func(h *networktest.Host, prefix string) { h.Do(networktest.End{Name: "eth0", Address: prefix}.Up) }

	t.Run("overlay", func(t *testing.T) {
		w := newTestbed(t)
		addAddress(w.outside, "192.0.2.33/24")
		listen(t, w.outside, ":80")
		listen(t, w.outside, ":7440")
		check(t, w, []string{externalAddress + ":80", "192.0.2.33:7440"}, []string{externalAddress + ":7440"})
	})
	t.Run("bridged", func(t *testing.T) {
		w := newTestbed(t) // db acts as a server on the same LAN
		w.network.LAN, w.network.Subnets = w.network.Bridge(), nil
		w.network.Members[1].Exceptions = &layout.Exceptions{AnyAddress: true} // A workload may not have a server's address.
		addAddress(w.db, stranger+"/24")
		addAddress(w.db, server6+"/64")
		addAddress(w.machine, "fd07::2/64")
		for _, at := range []string{"0.0.0.0:80", "0.0.0.0:7440"} { // dual stack
			listen(t, w.db, at)
		}
		check(t, w,
			[]string{server4 + ":80", "[" + server6 + "]:80", stranger + ":7440"},
			[]string{server4 + ":7440", "[" + server6 + "]:7440"})
	})
}

func TestVXLANOnlyToClusterAddress(t *testing.T) {
	const local, second = "192.0.2.1", "192.0.2.101"
	w := newTestbed(t)
	w.server.Do(networktest.End{Name: "eth0", Address: second + "/24"}.Up)
	w.network.Servers = []netip.Addr{netip.MustParseAddr(externalAddress)}
	w.network.Underlay.Local = netip.MustParseAddr(local)
	w.apply()
	atLocal, atSecond := receive(t, w.server, local), receive(t, w.server, second)
	send(w.outside, second)
	send(w.outside, local)
	if !atLocal(timeout) {
		t.Error("a packet to the cluster address was dropped")
	}
	if atSecond(blockedTimeout) {
		t.Error("a packet to another address of the host was accepted")
	}
}

func TestExternalCephIsClosed(t *testing.T) {
	w := newTestbed(t)
	for _, ns := range []*networktest.Host{w.outside, w.db} {
		listen(t, ns, ":80")
		listen(t, ns, ":3300")
	}
	monitor := externalAddress + ":3300"
	w.network.Underlay.Storage = []netip.Addr{netip.MustParseAddr("198.51.100.77"), netip.MustParseAddr("2001:db8::77")}
	w.apply()
	if !reaches(t, w.machine, "", monitor) {
		t.Error("cannot connect to Ceph's port on another host")
	}
	w.network.Underlay.Storage = []netip.Addr{netip.MustParseAddr("10.7.0.3"), netip.MustParseAddr(externalAddress)}
	w.apply()
	for _, to := range []string{externalAddress + ":80", "10.7.0.3:3300"} {
		if !reaches(t, w.machine, "", to) {
			t.Errorf("cannot connect to %s", to)
		}
	}
	if !blocked(t, w.machine, "", monitor) {
		t.Error("connected to a monitor")
	}
}

func TestExternalHostCannotClaimAnOverlayAddress(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	w.server.Do(func() error {
		return errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("0"), 0),
			os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", []byte("0"), 0))
	})
	w.outside.Do(networktest.End{Name: "lo", Address: webAddress + "/32"}.Up)
	heard := receiveAt(t, w.server, "192.0.2.1:9")
	for source, wait := range map[string]time.Duration{externalAddress: timeout, webAddress: blockedTimeout} {
		w.outside.Do(func() error {
			return sendWith(&net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(source)}}, "192.0.2.1:9")
		})
		if got := heard(wait); got != (source == externalAddress) {
			t.Errorf("a packet from %s: arrived = %t", source, got)
		}
	}
}

func TestHostNetworkCannotSendToATap(t *testing.T) {
	w := newTestbed(t)
	w.server.Do(networktest.End{Name: w.network.Members[0].Tap, Address: "2001:db8::1/64"}.Up)
	w.apply()
	for mark, want := range map[int]error{0: nil, layout.MarkHostNetwork: unix.EPERM} {
		d := &net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
			_ = c.Control(func(fd uintptr) {
				err = errors.Join(unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, mark),
					unix.BindToDevice(int(fd), w.network.Members[0].Tap))
			})
			return err
		}}
		for _, to := range []string{"255.255.255.255:9", "[ff05::1]:9"} { // The network has no IPv6 subnet.
			if err := w.server.Try(func() error { return sendWith(d, to) }); !errors.Is(err, want) {
				t.Errorf("send to %s with the mark %#x: got %v, want %v", to, mark, err, want)
			}
		}
	}
}

// A server would send its answer to such a datagram into a tunnel.
func TestBridgedMachineCannotSendFromATunnelPort(t *testing.T) {
	w := newTestbed(t)
	w.network.LAN, w.network.Subnets = w.network.Bridge(), nil
	heard := receiveAt(t, w.db, ":9")
	for _, w.network.Members[0].Exceptions = range []*layout.Exceptions{nil, {AnyAddress: true}} {
		w.apply()
		for port, wait := range map[int]time.Duration{layout.Port - 1: timeout, layout.Port: blockedTimeout} {
			w.machine.Do(func() error { return sendWith(&net.Dialer{LocalAddr: &net.UDPAddr{Port: port}}, "10.7.0.3:9") })
			if got := heard(wait); got == (port == layout.Port) {
				t.Errorf("a datagram from port %d: arrived = %t", port, got)
			}
		}
	}
}
