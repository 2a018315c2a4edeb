package fabric

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
	"github.com/argon-cluster/argon/internal/network/wireguard"
)

// TestMain also acts as the userspace WireGuard process, for kernels without WireGuard.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "tunnel" {
		if err := wireguard.Serve(context.Background(), os.Args[2]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// enableEncryption sets up WireGuard on a server, and returns the server as a peer.
func (s *server) enableEncryption(t testing.TB) layout.Peer {
	id := s.fabric.opts.ServerID
	path := filepath.Join(t.TempDir(), "key")
	d := wireguard.New(wireguard.Options{ServerID: id, Key: path, Process: []string{os.Args[0], "tunnel"}})
	s.fabric.opts.Encrypt, s.fabric.opts.Protect = d.Reconcile, filter.Apply
	s.fabric.opts.Protected = d.Installed
	key, err := wireguard.Key(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.apply() }) // stops the WireGuard process
	return layout.Peer{Key: key.PublicKey().String(), Address: netip.MustParseAddr(id), Inner: layout.InnerAddress(id)}
}

// encryptedViewFrom returns the test network as one server sees it, as viewFrom does. The network
// is encrypted and has a single WireGuard peer.
func encryptedViewFrom(from string, where map[*guest]string, peer layout.Peer) layout.Network {
	n := viewFrom(from, where)
	n.Encrypted, n.Peers = true, []layout.Peer{peer}
	n.Servers = []netip.Addr{peer.Address}
	for i, m := range n.Members {
		if m.Endpoint.IsValid() {
			n.Members[i].Endpoint = peer.Inner
		}
	}
	return n
}

// zeros is the payload that checkReachable sends. No packet header contains this many zero bytes,
// so a match in a packet capture must be the payload.
var zeros = make([]byte, 100)

// TestEncryptedNetwork checks that traffic between machines crosses the link between their servers
// only in encrypted form. No traffic crosses the link if the WireGuard device is missing or a key
// is wrong.
func TestEncryptedNetwork(t *testing.T) {
	const at1, at2 = "192.0.2.1", "192.0.2.2"
	s1, s2 := newServer(t, at1), newServer(t, at2)
	networktest.Connect(s1.Host, networktest.End{Name: "eth0", Address: at1 + "/24"}, s2.Host, networktest.End{Name: "eth0", Address: at2 + "/24"})
	web, far := newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2"), newGuest(t, "far", "52:54:00:00:00:04", "10.7.0.4")
	web.start(s1)
	far.start(s2)
	where := map[*guest]string{web: at1, far: at2}
	peer1, peer2 := s1.enableEncryption(t), s2.enableEncryption(t)
	encrypted := func(from string, peer layout.Peer) layout.Network { return encryptedViewFrom(from, where, peer) }
	heard := s2.Capture("eth0", zeros)
	s1.apply(encrypted(at1, peer2))
	s2.apply(encrypted(at2, peer1))
	checkReachable(t, web, far)
	checkReachable(t, far, web)
	if heard() {
		t.Fatal("traffic was sent in cleartext")
	}

	// A restarted daemon adopts the device instead of recreating it.
	before := deviceOf(t, s1)
	s1.fabric.close()
	s1.fabric = New(s1.fabric.opts)
	s1.apply(encrypted(at1, peer2))
	if after := deviceOf(t, s1); after != before {
		t.Errorf("restarted daemon created device %d to replace %d", after, before)
	}

	// While the WireGuard device is down, traffic takes no other route, even if another route
	// exists. Applying the network configuration again repairs the device.
	s1.addBypassRoute(t, peer2.Inner)
	web.sendUDP(t, far)
	if heard() {
		t.Fatal("traffic was sent in cleartext while the WireGuard device was down")
	}
	s1.Do(func() error { return s1.fabric.apply(s1.networks, true) })
	checkReachable(t, web, far)
	s1.Do(func() error {
		l, err := netlink.LinkByIndex(before)
		if err != nil {
			return err
		}
		return netlink.LinkDel(l)
	})
	if !s1.fabric.protectionLost() {
		t.Error("deletion of the WireGuard device was not detected")
	}
	checkUnreachable(t, web, far)
	s1.Do(func() error { return s1.fabric.apply(s1.networks, true) })
	checkReachable(t, web, far)

	// A peer is unreachable if its actual WireGuard key differs from the key recorded for it.
	wrong := peer2
	wrong.Key = peer1.Key[:20] + peer2.Key[20:]
	s1.apply(encrypted(at1, wrong))
	checkUnreachable(t, web, far)
	s1.apply(encrypted(at1, peer2))
	checkReachable(t, web, far)
	if heard() {
		t.Fatal("traffic was sent in cleartext")
	}

	// As a control, unencrypted traffic is visible.
	plain1, plain2 := viewFrom(at1, where), viewFrom(at2, where)
	plain1.Servers, plain2.Servers = []netip.Addr{peer2.Address}, []netip.Addr{peer1.Address}
	s1.apply(plain1)
	s2.apply(plain2)
	checkReachable(t, web, far)
	until(t, "unencrypted traffic is visible on the link", heard)
	s1.Do(func() error {
		if _, err := netlink.LinkByName(layout.WireGuard(at1)); err == nil {
			t.Error("the WireGuard device remains although no network needs it")
		}
		return nil
	})
}

// addBypassRoute sets the WireGuard device down. It then adds an alternative route to an address
// that is normally reached through that device.
func (s *server) addBypassRoute(t *testing.T, to netip.Addr) {
	t.Helper()
	s.Do(func() error {
		l, err := netlink.LinkByName(layout.WireGuard(s.fabric.opts.ServerID))
		if err != nil {
			return err
		}
		eth0, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		index, there := eth0.Attrs().Index, &net.IPNet{IP: record.TunnelPrefix.Addr().AsSlice(), Mask: net.CIDRMask(record.TunnelPrefix.Bits(), 128)}
		return errors.Join(
			netlink.LinkSetDown(l),
			netlink.RouteReplace(&netlink.Route{Dst: there, LinkIndex: index, Priority: 5000}),
			netlink.NeighSet(&netlink.Neigh{LinkIndex: index, IP: to.AsSlice(), HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1}, State: netlink.NUD_PERMANENT}),
		)
	})
}

// sendUDP sends datagrams without waiting for a reply.
func (g *guest) sendUDP(t *testing.T, to *guest) {
	t.Helper()
	g.Do(func() error {
		conn, err := net.Dial("udp", to.Addresses[0].String()+":9")
		if err != nil {
			return err
		}
		defer conn.Close()
		for range 20 {
			_, _ = conn.Write(zeros) // may fail with ICMP port unreachable
			time.Sleep(10 * time.Millisecond)
		}
		return nil
	})
}

func deviceOf(t *testing.T, s *server) (index int) {
	t.Helper()
	s.Do(func() error {
		l, err := netlink.LinkByName(layout.WireGuard(s.fabric.opts.ServerID))
		if err == nil {
			index = l.Attrs().Index
		}
		return err
	})
	return index
}

// checkUnreachable fails the test if the first guest can reach the second guest.
func checkUnreachable(t *testing.T, from, to *guest) {
	t.Helper()
	err := from.Try(func() error {
		conn, err := net.DialTimeout("tcp", to.Addresses[0].String()+":9", 300*time.Millisecond)
		if err == nil {
			_ = conn.Close()
		}
		return err
	})
	if e, ok := err.(net.Error); !ok || !e.Timeout() {
		t.Errorf("%s can reach %s: got %v, want a timeout", from.Machine, to.Machine, err)
	}
}

// TestEncryptedNetworkAdmitsOnlyItsPeers checks that a server can send frames only into the
// encrypted networks that it belongs to. Sharing one encrypted network with a peer gives no access
// to the peer's other encrypted networks.
func TestEncryptedNetworkAdmitsOnlyItsPeers(t *testing.T) {
	const at1, at2 = "192.0.2.1", "192.0.2.2"
	s1, s2 := newServer(t, at1), newServer(t, at2)
	networktest.Connect(s1.Host, networktest.End{Name: "eth0", Address: at1 + "/24"}, s2.Host, networktest.End{Name: "eth0", Address: at2 + "/24"})
	web, far := newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2"), newGuest(t, "far", "52:54:00:00:00:04", "10.7.0.4")
	web.start(s1)
	far.start(s2)
	where := map[*guest]string{web: at1, far: at2}
	peer1, peer2 := s1.enableEncryption(t), s2.enableEncryption(t)
	private := encryptedViewFrom(at1, where, peer2)
	shared := layout.Network{ID: "shared", Number: private.Number + 1, Isolated: true, Encrypted: true, Peers: private.Peers}
	s1.apply(private, shared)
	s2.apply(encryptedViewFrom(at2, where, peer1))
	checkReachable(t, far, web)

	private.Peers = nil
	s1.apply(private, shared)
	checkUnreachable(t, far, web)
}
