package fabric

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// server is a host with a Fabric.
type server struct {
	*networktest.Host
	fabric *Fabric

	mu       sync.Mutex
	networks []layout.Network
}

func nothing([]layout.Network) error { return nil }

func newServer(t testing.TB, address string) *server {
	s := &server{Host: networktest.NewHost(t)}
	s.fabric = New(Options{
		ServerID: address, Address: address, Protected: func() bool { return true }, Protect: nothing, Encrypt: nothing, Serve: nothing, Log: slog.New(slog.DiscardHandler),
		Networks: func() ([]layout.Network, <-chan struct{}) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.networks, nil
		},
	})
	t.Cleanup(s.fabric.close)
	return s
}

func (s *server) apply(networks ...layout.Network) {
	s.mu.Lock()
	s.networks = networks
	s.mu.Unlock()
	s.Do(func() error { return s.fabric.apply(networks, false) })
}

var subnet = netip.MustParsePrefix("10.7.0.0/24")

// An overlay gets its devices only after its rules, and after the flows of its subnet's earlier owner have ended.
func TestArrivingOverlayIsProtectedFirst(t *testing.T) {
	s, n := newServer(t, "192.0.2.1"), layout.Network{ID: "n", Number: 1, Subnets: []netip.Prefix{subnet}}
	var steps []string
	record := func(step string) error {
		if _, err := netlink.LinkByName(n.Bridge()); err != nil {
			steps = append(steps, step)
		}
		return nil
	}
	s.fabric.opts.Protect = func([]layout.Network) error { return record("protect") }
	s.fabric.opts.ForwardFloatingIPs = func([]layout.Network) error { return record("forward") }
	s.fabric.opts.Forget = func(subnets []netip.Prefix) error {
		steps = append(steps, fmt.Sprint("forget ", subnets))
		return nil
	}
	const arrival = "protect, forward, forget [10.7.0.0/24]"
	for _, tc := range []struct{ id, want string }{{"n", arrival}, {"n", ""}, {"successor", arrival}} {
		n.ID, steps = tc.id, nil
		s.Do(func() error { return s.fabric.apply([]layout.Network{n}, true) })
		if got := strings.Join(steps, ", "); got != tc.want {
			t.Errorf("network %s: got the steps %q before the bridge, want %q", tc.id, got, tc.want)
		}
	}
}

// guest is a simulated machine whose end of the veth pair is called eth0.
type guest struct {
	*networktest.Host
	layout.Member
}

func newGuest(t testing.TB, name, mac, address string) *guest {
	return &guest{networktest.NewHost(t), layout.Member{Machine: name, MAC: mac, Addresses: []netip.Addr{netip.MustParseAddr(address)}}}
}

// start connects the guest to a server.
func (g *guest) start(on *server) {
	length := "/24"
	if g.Addresses[0].Is6() {
		length = "/64"
	}
	networktest.Connect(on.Host, networktest.End{Name: layout.TapName(g.Machine, g.MAC)}, g.Host,
		networktest.End{Name: "eth0", MAC: g.MAC, Address: g.Addresses[0].String() + length, MTU: layout.MTU})
}

// stop deletes the guest's veth pair.
func (g *guest) stop() {
	g.Do(func() error {
		l, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		return netlink.LinkDel(l)
	})
}

// viewFrom returns the network as one server sees it. where maps each guest to its server's
// address.
func viewFrom(from string, where map[*guest]string) layout.Network {
	n := layout.Network{ID: "n", Name: "shop", Number: 70000, Subnets: []netip.Prefix{subnet}}
	for g, at := range where {
		m := g.Member
		if m.Local = at == from; m.Local {
			m.Tap = layout.TapName(g.Machine, g.MAC)
			n.Members = slices.Insert(n.Members, 0, m)
		} else {
			m.Endpoint = netip.MustParseAddr(at)
			n.Members = append(n.Members, m)
		}
	}
	return n
}

// echo runs an echo server for one connection.
func echo(g *guest) {
	var ln net.Listener
	g.Do(func() (err error) {
		ln, err = net.Listen("tcp", netip.AddrPortFrom(g.Addresses[0], 7).String())
		return err
	})
	go func() {
		conn, err := ln.Accept()
		if ln.Close(); err != nil {
			return
		}
		defer conn.Close()
		_, _ = io.Copy(conn, conn)
	}()
}

// checkReachable sends several packets' worth of data and reads it back.
func checkReachable(t *testing.T, from, to *guest) {
	t.Helper()
	echo(to)
	var conn net.Conn
	from.Do(func() (err error) {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		conn, err = (&net.Dialer{}).DialContext(ctx, "tcp", netip.AddrPortFrom(to.Addresses[0], 7).String())
		return err
	})
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
	const size = 100_000
	go func() { _, _ = conn.Write(make([]byte, size)) }()
	if _, err := io.ReadFull(conn, make([]byte, size)); err != nil {
		t.Fatalf("echo from %s to %s: %v", from.Machine, to.Machine, err)
	}
}

// TestNetworkAcrossServers checks that machines reach each other regardless of which servers they
// run on, including after a migration. It also checks that each machine's server acts as its
// gateway, and that a deleted network leaves nothing behind.
func TestNetworkAcrossServers(t *testing.T) {
	const at1, at2 = "192.0.2.1", "192.0.2.2"
	s1, s2 := newServer(t, at1), newServer(t, at2)
	networktest.Connect(s1.Host, networktest.End{Name: "eth0", Address: at1 + "/24"}, s2.Host, networktest.End{Name: "eth0", Address: at2 + "/24"})
	web := newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2")
	db := newGuest(t, "db", "52:54:00:00:00:03", "10.7.0.3")
	far := newGuest(t, "far", "52:54:00:00:00:04", "10.7.0.4")
	web.start(s1)
	db.start(s1)
	far.start(s2)

	where := map[*guest]string{web: at1, db: at1, far: at2}
	s1.apply(viewFrom(at1, where))
	s2.apply(viewFrom(at2, where))
	checkReachable(t, web, db)
	checkReachable(t, web, far)
	checkReachable(t, far, db)

	db.stop()
	db.start(s2)
	where[db] = at2
	s1.apply(viewFrom(at1, where))
	s2.apply(viewFrom(at2, where))
	checkReachable(t, web, db)
	checkReachable(t, far, db)

	// A restarted daemon adopts the existing devices and repairs external changes.
	s1.fabric.close()
	s1.Do(func() error {
		l, err := netlink.LinkByName(viewFrom(at1, where).Tunnel())
		if err != nil {
			return err
		}
		return netlink.LinkDel(l)
	})
	s1.fabric = New(s1.fabric.opts)
	s1.apply(viewFrom(at1, where))
	checkReachable(t, web, far)

	s1.apply()
	s1.Do(func() error {
		list, err := netlink.LinkList()
		for _, l := range list {
			if name := l.Attrs().Name; name != "lo" && name != "eth0" && !layout.IsTap(name) {
				t.Errorf("device %s remains after its network was deleted", name)
			}
		}
		return err
	})
}

// TestOneFabricOnAHost checks that a second server on the same host returns an error and leaves the
// first server's devices alone.
func TestOneFabricOnAHost(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	s.apply(layout.Network{Name: "shop", Number: 1, Subnets: []netip.Prefix{subnet}})
	opts := s.fabric.opts
	opts.ServerID = "other"
	other := New(opts)
	s.Do(func() error { return other.apply(nil, true) })
	if err := s.Try(func() error { return other.apply([]layout.Network{{Name: "lab", Number: 2}}, true) }); err == nil {
		t.Error("two servers created networks on one host")
	}
	s.Do(func() error {
		_, err := netlink.LinkByName("argonb1")
		return err
	})
}

// TestForeignDevices checks that network devices created by other software are kept, regardless of
// their names. It also checks that a server without networks changes nothing and does not take the
// lock on the host's networks.
func TestForeignDevices(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	foreign := []string{"argon0", "argonb1", "argonb2"}
	s.Do(func() error {
		for _, name := range foreign {
			a := netlink.NewLinkAttrs()
			a.Name = name
			if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: a}); err != nil {
				return err
			}
		}
		l, err := netlink.LinkByName("argonb2")
		if err != nil {
			return err
		}
		return netlink.LinkSetAlias(l, layout.Mark("other")+"network shop")
	})
	s.fabric.opts.Protected = func() bool { return false }
	s.fabric.opts.Protect = func([]layout.Network) error {
		t.Error("a server without networks changed the host's rules")
		return nil
	}
	s.Do(func() error { return s.fabric.apply(nil, true) })
	if s.fabric.hostLock != nil {
		t.Error("a server without networks holds the host lock")
	}

	s.fabric.opts.Protect = nothing
	taken := layout.Network{ID: "taken", Name: "taken", Number: 1, Subnets: []netip.Prefix{subnet}}
	good := layout.Network{ID: "good", Name: "good", Number: 3, Subnets: []netip.Prefix{netip.MustParsePrefix("10.8.0.0/24")}}
	if err := s.Try(func() error { return s.fabric.apply([]layout.Network{taken, good}, true) }); err == nil {
		t.Error("took over a foreign device")
	}
	s.networks = []layout.Network{taken, good}
	for network, can := range map[string]bool{"taken": false, "good": true} {
		err := s.Try(func() error {
			tap, err := s.fabric.Tap(network, Guest{ID: "m"}, "52:54:00:00:00:02", 1)
			if err == nil {
				err = closeAll(tap)
			}
			return err
		})
		if (err == nil) != can {
			t.Errorf("with one broken network, Tap in network %s returned %v", network, err)
		}
	}
	s.apply()
	s.Do(func() error {
		for _, name := range foreign {
			if _, err := netlink.LinkByName(name); err != nil {
				t.Errorf("foreign device %s was removed: %v", name, err)
			}
		}
		if _, err := netlink.LinkByName("argonb3"); err == nil {
			t.Error("argonb3 remains after its network was deleted")
		}
		return nil
	})
}

// TestRate checks that a machine's inbound traffic is limited as soon as a rate is set.
func TestRate(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	web, db := newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2"), newGuest(t, "db", "52:54:00:00:00:03", "10.7.0.3")
	web.start(s)
	db.start(s)
	where := map[*guest]string{web: "192.0.2.1", db: "192.0.2.1"}
	s.apply(viewFrom("192.0.2.1", where))
	web.Rate = 500_000
	s.apply(viewFrom("192.0.2.1", where))
	begun := time.Now()
	for range 10 {
		checkReachable(t, db, web) // each call transfers 100,000 bytes
	}
	if took := time.Since(begun); took < time.Second {
		t.Errorf("received a million bytes in %v, want at least 1s", took)
	}
	web.Rate = 0
	s.apply(viewFrom("192.0.2.1", where))
	s.Do(func() error {
		l, err := netlink.LinkByName(layout.TapName("web", web.MAC))
		if err != nil {
			return err
		}
		list, err := netlink.QdiscList(l)
		if slices.ContainsFunc(list, func(q netlink.Qdisc) bool { return q.Type() == "tbf" }) {
			t.Error("the rate limit remains after it was removed")
		}
		return err
	})
}

func TestOnlyOneServerManagesAHost(t *testing.T) {
	s, other := newServer(t, "192.0.2.1"), New(Options{})
	s.Do(s.fabric.lockHost)
	if s.Try(other.lockHost) == nil {
		t.Error("two servers hold the lock")
	}
	newServer(t, "192.0.2.2").Do(other.lockHost)
	other.close()
}
