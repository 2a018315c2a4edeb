package fabric

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// udpPath is a pair of connected UDP sockets.
type udpPath [2]net.Conn

func newUDPPath(t *testing.T, client *networktest.Host, from netip.Addr, g *guest, to netip.Addr, port uint16) (p udpPath) {
	connect := func(h *networktest.Host, local, remote netip.Addr) (conn net.Conn) {
		h.Do(func() (err error) {
			conn, err = net.DialUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(local, port)), net.UDPAddrFromAddrPort(netip.AddrPortFrom(remote, port)))
			return err
		})
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	p = udpPath{connect(client, from, to), connect(g.Host, g.Addresses[0], from)}
	for i := range p { // resolve the neighbours, so that no later datagram is queued
		p.write(t, i, 'm')
		p.read(t, 1-i)
	}
	return p
}

func (p udpPath) write(t *testing.T, end int, b byte) {
	t.Helper()
	if _, err := p[end].Write([]byte{b}); err != nil {
		t.Fatal(err) // also reports an earlier datagram that was rejected instead of dropped
	}
}

func (p udpPath) read(t *testing.T, end int) byte {
	t.Helper()
	b := []byte{0}
	_ = p[end].SetReadDeadline(time.Now().Add(30 * time.Second))
	if _, err := p[end].Read(b); err != nil {
		t.Fatal(err)
	}
	return b[0]
}

// probe sends a datagram in each direction.
func (p udpPath) probe(t *testing.T) { p.write(t, 0, 'p'); p.write(t, 1, 'p') }

// delivered counts the probes that arrived, by following each with a marker. The path must be open.
func (p udpPath) delivered(t *testing.T) (probes int) {
	for i := range p {
		for p.write(t, i, 'm'); p.read(t, 1-i) != 'm'; {
			probes++
		}
	}
	return probes
}

// TestPermits checks which traffic passes without a lease. Permits must also survive a daemon
// restart and a replacement of the rules.
func TestPermits(t *testing.T) {
	t.Parallel()
	for family, newEnv := range map[string]func(*testing.T, ...layout.FloatingIPPort) *floatingIPEnv{"IPv4": newFloatingIPEnv, "IPv6": newFloatingIPEnv6} {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			testPermits(t, newEnv(t))
		})
	}
}

func testPermits(t *testing.T, o *floatingIPEnv) {
	o.startOn(0)
	s, fence, hour := o.servers[0], o.fences[0], boottime.Now()+time.Hour
	link := newUDPPath(t, s.Host, ipam.Gateway(o.subnet), o.machine, o.machine.Addresses[0], 53)
	floating := newUDPPath(t, o.client, o.clientIP, o.machine, o.floatingIP, 7)
	for _, tt := range []struct {
		name           string
		permits        map[string]filter.Permit
		link, floating int
	}{
		{"no permit", nil, 0, 0},
		{"timed permit", map[string]filter.Permit{"web": {Link: hour, FloatingIPs: hour}}, 2, 2},
		{"link only", map[string]filter.Permit{"web": {Link: boottime.Forever}}, 2, 0},
		{"permanent permit", map[string]filter.Permit{"web": {Link: boottime.Forever, FloatingIPs: boottime.Forever}}, 2, 2},
		{"revoked", map[string]filter.Permit{"db": {Link: hour, FloatingIPs: hour}}, 0, 0},
		{"expired permit", map[string]filter.Permit{"web": {Link: 1, FloatingIPs: 1}}, 0, 0},
	} {
		s.Do(func() error {
			_, err := fence.Permit(s.networks, tt.permits)
			return errors.Join(err, fence.Limit(0))
		})
		fence = s.newFence()
		s.Do(func() error { return errors.Join(fence.Limit(hour), fence.Apply(s.networks)) })
		if err := s.Try(func() error { return fence.Extend(hour) }); !errors.Is(err, filter.ErrLeaseLapsed) {
			t.Fatalf("%s: extending a lapsed lease returned %v", tt.name, err)
		}
		link.probe(t)
		floating.probe(t)
		if tt.name == "timed permit" {
			o.wantResponder(0, "with a permit")
		}
		s.Do(func() error { return fence.Resume(hour) })
		if l, f := link.delivered(t), floating.delivered(t); l != tt.link || f != tt.floating {
			t.Errorf("%s: %d datagrams crossed the link and %d the floating IP, want %d and %d", tt.name, l, f, tt.link, tt.floating)
		}
	}
	s.Do(func() error {
		other := filter.NewFence("another server on this host", boottime.Now)
		return errors.Join(other.Limit(0), s.newFence().Apply(s.networks))
	})
	if link.probe(t); link.delivered(t) != 2 {
		t.Error("the lease did not survive a daemon restart")
	}
	clear(s.fabric.kernel.announced)
	if !o.receivesAnnouncement(func() { s.Do(func() error { s.fabric.AnnounceAll(); return nil }) }) {
		t.Error("the resumed address was not announced")
	}
}

// TestFloatingIPWaitsForItsGuest checks that a server neither claims nor advertises a floating IP
// before the guest of the current assignment exists. A guest that waits for an aborted migration
// has the same device name.
func TestFloatingIPWaitsForItsGuest(t *testing.T) {
	t.Parallel()
	o := newFloatingIPEnv(t)
	s, advertised := o.servers[0], 0
	s.fabric.opts.Serve = func(list []layout.Network) error {
		advertised = len(layout.ActiveFloatingIPs(list))
		return nil
	}
	if o.applyOn(0, true); advertised != 0 {
		t.Error("the address is advertised without a guest")
	}
	s.networks[0].FloatingIPs[0].Epoch = 3
	for epoch, want := range map[uint64]int{2: 0, 3: 1} {
		s.Do(func() error {
			tap, err := s.fabric.Tap("shop", Guest{ID: "web", Name: "web", Epoch: epoch}, o.machine.MAC, 2)
			if err != nil {
				return err
			}
			defer func() { _ = closeAll(tap) }()
			if joined, err := openTap(tap[0].Name(), 2); err == nil {
				return errors.Join(errors.New("a second guest has joined the tap device"), closeAll(joined))
			}
			l, err := netlink.LinkByName(tap[0].Name())
			if err != nil {
				return err
			}
			claimed, err := netlink.AddrList(l, netlink.FAMILY_V4)
			if len(claimed) != want || advertised != want {
				t.Errorf("guest of epoch %d: %d addresses claimed and %d advertised, want %d", epoch, len(claimed), advertised, want)
			}
			return errors.Join(err, netlink.LinkDel(l))
		})
	}
}

// TestFormerMemberIsDetached checks that a NIC that has left its network also leaves the host's bridge. Without any
// network, the rules that fence a frozen container are removed.
func TestFormerMemberIsDetached(t *testing.T) {
	s, g := newServer(t, "192.0.2.1"), newGuest(t, "web", "52:54:00:00:00:02", "10.91.0.7")
	createBridge(s.Host, "br0", "10.91.0.1/24")
	g.start(s)
	g.Tap, g.Local = layout.TapName(g.Machine, g.MAC), true
	for _, left := range [][]layout.Network{{{ID: "office", LAN: "br0"}}, nil} {
		s.apply(layout.Network{ID: "office", LAN: "br0", Members: []layout.Member{g.Member}})
		s.apply(left...)
		s.Do(func() error {
			l, err := netlink.LinkByName(g.Tap)
			if err == nil && l.Attrs().MasterIndex != 0 {
				t.Errorf("with %d networks, the device is still attached", len(left))
			}
			return err
		})
	}
}
