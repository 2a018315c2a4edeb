package fabric

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
	"github.com/argon-cluster/argon/internal/network/vip"
)

// floatingIPEnv is a test topology for floating IPs: an external LAN with one client, and two
// servers that host machines in an Argon network.
type floatingIPEnv struct {
	t       *testing.T
	client  *networktest.Host
	servers []*server
	fences  []*filter.Fence
	machine *guest
	subnet  netip.Prefix
	// floatingIP is the machine's floating IP, and clientIP is the client's address.
	floatingIP, clientIP netip.Addr
	ports                []layout.FloatingIPPort
}

func newFloatingIPEnv(t *testing.T, ports ...layout.FloatingIPPort) *floatingIPEnv {
	o := &floatingIPEnv{
		t: t, client: networktest.NewHost(t), machine: newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2"), subnet: subnet,
		floatingIP: netip.MustParseAddr("10.91.0.50"), clientIP: netip.MustParseAddr("10.91.0.254"), ports: ports,
	}
	createBridge(o.client, "lan0", "10.91.0.254/24")
	for i, name := range []string{"s1", "s2"} {
		s := newServer(t, "192.0.2."+name[1:])
		networktest.Connect(o.client, networktest.End{Name: name}, s.Host, networktest.End{Name: "eth1"})
		createBridge(s.Host, "br0", "10.91.0."+name[1:]+"/24")
		join(o.client, name, "lan0")
		join(s.Host, "eth1", "br0")
		fence := s.newFence()
		s.Do(func() error { return fence.Resume(boottime.Now() + time.Hour) })
		o.servers, o.fences = append(o.servers, s), append(o.fences, fence)
		o.applyOn(i, false)
	}
	return o
}

// newFence gives the server new filter state, as a restarted daemon has.
func (s *server) newFence() *filter.Fence {
	nat, fence := &filter.FloatingIPs{}, filter.NewFence(s.fabric.opts.ServerID, boottime.Now)
	s.fabric.opts.Protect = filter.Apply
	s.fabric.opts.ForwardFloatingIPs = func(list []layout.Network) error { return errors.Join(nat.Apply(list), fence.Apply(list)) }
	return fence
}

func createBridge(h *networktest.Host, name, own string) {
	h.Do(func() error {
		a := netlink.NewLinkAttrs()
		a.Name = name
		return errors.Join(netlink.LinkAdd(&netlink.Bridge{LinkAttrs: a}), networktest.End{Name: name, Address: own}.Up())
	})
}

func join(h *networktest.Host, port, bridge string) {
	h.Do(func() error {
		p, err := netlink.LinkByName(port)
		if err != nil {
			return err
		}
		b, err := netlink.LinkByName(bridge)
		if err != nil {
			return err
		}
		return netlink.LinkSetMaster(p, b)
	})
}

// applyOn applies the network configuration on a server. The boolean argument selects whether the
// machine runs on that server.
func (o *floatingIPEnv) applyOn(server int, here bool) {
	n := layout.Network{ID: "shop", Name: "shop", Number: 1, NAT: true, Subnets: []netip.Prefix{o.subnet}}
	m, tap := o.machine.Member, layout.TapName(o.machine.Machine, o.machine.MAC)
	if m.Local = here; here {
		m.Tap, m.MachineID = tap, "web"
		n.FloatingIPs = []layout.FloatingIP{{Name: "site", IP: o.floatingIP, Bridge: "br0", Machine: "web", To: m.Addresses[0], Tap: tap, Ports: o.ports}}
	} else {
		m.Endpoint = netip.AddrFrom4([4]byte{192, 0, 2, byte(2 - server)}) // the other server
	}
	n.Members = []layout.Member{m}
	o.servers[server].apply(n)
}

// startOn starts the test machine on a server. It then applies a network configuration on that
// server in which the machine is listed as running locally.
func (o *floatingIPEnv) startOn(server int) {
	o.machine.start(o.servers[server])
	o.machine.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: ipam.Gateway(o.subnet).AsSlice()}) })
	o.applyOn(server, true)
}

// responders returns the MAC addresses that reply when the client resolves the floating IP.
func (o *floatingIPEnv) responders() (from []string) {
	o.t.Helper()
	if o.floatingIP.Is6() {
		return o.responders6()
	}
	o.client.Do(func() error {
		device, err := net.InterfaceByName("lan0")
		if err != nil {
			return err
		}
		const arp = unix.ETH_P_ARP>>8 | unix.ETH_P_ARP&0xff<<8
		socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, arp)
		if err != nil {
			return err
		}
		defer unix.Close(socket)
		ask := slices.Concat([]byte{0, 1, 8, 0, 6, 4, 0, 1}, device.HardwareAddr, []byte{10, 91, 0, 254}, make([]byte, 6), o.floatingIP.AsSlice())
		err = errors.Join(
			unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 300_000}),
			unix.Bind(socket, &unix.SockaddrLinklayer{Protocol: arp, Ifindex: device.Index}),
			unix.Sendto(socket, ask, 0, &unix.SockaddrLinklayer{Protocol: arp, Ifindex: device.Index, Halen: 6, Addr: [8]byte{255, 255, 255, 255, 255, 255}}))
		// A read with SO_RCVTIMEO is not restarted after a signal (signal(7)).
		for buf := make([]byte, 100); err == nil || errors.Is(err, unix.EINTR); {
			var n int
			if n, _, err = unix.Recvfrom(socket, buf, 0); err == nil && n >= 28 && buf[7] == 2 && slices.Equal(buf[14:18], o.floatingIP.AsSlice()) {
				from = append(from, net.HardwareAddr(buf[8:14]).String())
			}
		}
		if errors.Is(err, unix.EAGAIN) {
			err = nil
		}
		return err
	})
	return from
}

func (o *floatingIPEnv) wantResponder(by int, when string) {
	o.t.Helper()
	var want []string
	if by >= 0 {
		o.servers[by].Do(func() error {
			l, err := netlink.LinkByName("br0")
			want = []string{l.Attrs().HardwareAddr.String()}
			return err
		})
	}
	if got := o.responders(); !slices.Equal(got, want) {
		o.t.Errorf("%s: responders for the floating IP = %v, want %v", when, got, want)
	}
}

func dial(h *networktest.Host, protocol, to string, within time.Duration) (conn net.Conn, err error) {
	err = h.Try(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		conn, err = (&net.Dialer{}).DialContext(ctx, protocol, to)
		return err
	})
	return conn, err
}

// checkEcho sends data and reads it back.
func checkEcho(t *testing.T, conn net.Conn, when string) {
	t.Helper()
	_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
	const size = 100_000
	go func() { _, _ = conn.Write(make([]byte, size)) }()
	if _, err := io.ReadFull(conn, make([]byte, size)); err != nil {
		t.Fatalf("%s: %v", when, err)
	}
}

// TestFloatingIPFollowsMachine checks that a connection to a floating IP survives every migration
// of the machine. It also checks that two servers never answer ARP requests for the floating IP at
// the same time, and that the machine sees the client's address.
func TestFloatingIPFollowsMachine(t *testing.T) { testFollowsMachine(t, newFloatingIPEnv(t)) }

func testFollowsMachine(t *testing.T, o *floatingIPEnv) {
	o.wantResponder(-1, "before the machine starts")
	o.startOn(0)
	o.wantResponder(0, "while the machine runs")
	var ln net.Listener
	o.machine.Do(func() (err error) {
		ln, err = net.Listen("tcp", ":7")
		return err
	})
	defer ln.Close()
	conn, err := dial(o.client, "tcp", netip.AddrPortFrom(o.floatingIP, 7).String(), 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	there, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer there.Close()
	go func() { _, _ = io.Copy(there, there) }()
	if from := there.RemoteAddr().(*net.TCPAddr).IP.String(); from != o.clientIP.String() {
		t.Errorf("the machine sees client address %s", from)
	}
	checkEcho(t, conn, "before migration")
	for at := range 3 {
		from, to := at%2, 1-at%2
		// The source server releases the floating IP before the catalog records the migration.
		s := o.servers[from]
		s.mu.Lock()
		s.networks = []layout.Network{slices.Clone(s.networks)[0]}
		s.networks[0].FloatingIPs = nil
		s.mu.Unlock()
		s.Do(s.fabric.ReleaseStaleIPs)
		o.wantResponder(-1, "during migration")
		o.machine.stop()
		o.startOn(to)
		o.applyOn(from, false)
		checkEcho(t, conn, "after migration")
		o.wantResponder(to, "after migration")
	}
	// The machine's outbound connections also use the floating IP.
	o.client.Do(func() (err error) {
		ln, err = net.Listen("tcp", ":8")
		return err
	})
	defer ln.Close()
	calls, err := dial(o.machine.Host, "tcp", netip.AddrPortFrom(o.clientIP, 8).String(), 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer calls.Close()
	if heard, err := ln.Accept(); err != nil || heard.RemoteAddr().(*net.TCPAddr).IP.String() != o.floatingIP.String() {
		t.Errorf("outbound connection came from %v, err = %v", heard.RemoteAddr(), err)
	}
	o.machine.stop()
	o.wantResponder(-1, "after the machine stops")
}

// TestFloatingIPAfterAbortedMigration checks that the source server answers for a floating IP again
// after the machine's migration is aborted, even though the network configuration has not changed.
func TestFloatingIPAfterAbortedMigration(t *testing.T) {
	o := newFloatingIPEnv(t)
	o.startOn(0)
	s, changed := o.servers[0], make(chan struct{})
	networks := s.fabric.opts.Networks
	s.fabric.opts.Networks = func() ([]layout.Network, <-chan struct{}) {
		list, _ := networks()
		return list, changed
	}
	s.run(t)
	changed <- struct{}{} // Run has applied the networks and is waiting
	s.mu.Lock()
	with := s.networks
	s.networks = slices.Clone(with)
	s.networks[0].FloatingIPs = nil
	s.mu.Unlock()
	s.Do(s.fabric.ReleaseStaleIPs)
	o.wantResponder(-1, "during migration")
	s.mu.Lock()
	s.networks = with
	s.mu.Unlock()
	changed <- struct{}{}
	until(t, "the server answers again", func() bool { return len(o.responders()) == 1 })
}

// TestLeaseExpiry checks that a server stops announcing a floating IP, and stops answering ARP
// requests for it, when the server's lease expires. This must happen without any action by the
// server's daemon.
func TestLeaseExpiry(t *testing.T) { testLeaseExpiry(t, newFloatingIPEnv(t)) }

func testLeaseExpiry(t *testing.T, o *floatingIPEnv) {
	o.startOn(0)
	s, fence := o.servers[0], o.fences[0]
	s.Do(func() error { return fence.Limit(boottime.Now() + time.Second) })
	o.wantResponder(0, "while the lease is valid")
	time.Sleep(time.Second)
	o.wantResponder(-1, "after the lease expires")
	heard := o.receivesAnnouncement(func() { s.Do(func() error { return vip.Announce("br0", o.floatingIP) }) })
	if heard {
		t.Error("the server announced the address after its lease expired")
	}
	s.Do(func() error { return fence.Resume(boottime.Now() + time.Hour) })
	o.wantResponder(0, "with a new lease")
	if !o.receivesAnnouncement(func() { s.Do(func() error { return vip.Announce("br0", o.floatingIP) }) }) {
		t.Error("the server did not announce the address")
	}
	// A restarted daemon adopts the existing nftables rules. Its first lease may be shorter than
	// the previous daemon's lease.
	next := s.newFence()
	s.Do(func() error { return next.Limit(boottime.Now() + 100*time.Millisecond) })
	time.Sleep(100 * time.Millisecond)
	o.wantResponder(-1, "after the restarted daemon's shorter lease expires")
	s.Do(func() error { return next.Resume(boottime.Now() + time.Hour) })
	s.Do(func() error { return s.fabric.apply(s.networks, true) })
	o.wantResponder(0, "after the daemon restart")
	s.apply()
	s.Do(func() error {
		if next.Installed(); filter.Installed() {
			t.Error("nftables rules remain")
		}
		return nil
	})
}

// receivesAnnouncement reports whether the client updates its neighbour entry for the floating IP
// when the given function runs.
func (o *floatingIPEnv) receivesAnnouncement(while func()) bool {
	o.t.Helper()
	var l netlink.Link
	entry := &netlink.Neigh{IP: o.floatingIP.AsSlice(), State: netlink.NUD_STALE, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 9}}
	o.client.Do(func() (err error) {
		if l, err = netlink.LinkByName("lan0"); err == nil {
			entry.LinkIndex = l.Attrs().Index
			err = netlink.NeighSet(entry)
		}
		return err
	})
	while()
	heard := false
	for range 20 {
		o.client.Do(func() error {
			list, err := netlink.NeighList(l.Attrs().Index, netlink.FAMILY_ALL)
			heard = slices.ContainsFunc(list, func(n netlink.Neigh) bool {
				return n.IP.Equal(entry.IP) && n.HardwareAddr.String() != entry.HardwareAddr.String()
			})
			return err
		})
		if heard {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return heard
}

// TestFloatingIPPorts checks that a floating IP with a port list forwards only those ports, and
// exposes none of the server's own ports. The forwarded ports are also reachable from the servers
// and from other machines in the same network.
func TestFloatingIPPorts(t *testing.T) {
	testForwardedPorts(t, newFloatingIPEnv(t, forwardedPorts...), "10.7.0.3")
}

var forwardedPorts = []layout.FloatingIPPort{{Number: 7}, {Number: 53, UDP: true}}

func testForwardedPorts(t *testing.T, o *floatingIPEnv, other string) {
	o.startOn(0)
	s := o.servers[0]
	for _, at := range []struct {
		h    *networktest.Host
		port string
	}{{o.machine.Host, ":7"}, {o.machine.Host, ":9"}, {s.Host, ":9"}} {
		at.h.Do(func() error {
			ln, err := net.Listen("tcp", at.port)
			if err == nil {
				t.Cleanup(func() { _ = ln.Close() })
				go networktest.ServeEcho(ln)
			}
			return err
		})
	}
	var names net.PacketConn
	o.machine.Do(func() (err error) {
		names, err = net.ListenPacket("udp", netip.AddrPortFrom(o.machine.Addresses[0], 53).String())
		return err
	})
	defer names.Close()
	go func() {
		buf := make([]byte, 10)
		if n, from, err := names.ReadFrom(buf); err == nil {
			_, _ = names.WriteTo(buf[:n], from)
		}
	}()
	neighbour := newGuest(t, "db", "52:54:00:00:00:03", other)
	neighbour.start(s)
	neighbour.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: ipam.Gateway(o.subnet).AsSlice()}) })
	member := neighbour.Member
	member.Tap, member.Local = layout.TapName("db", neighbour.MAC), true
	n := s.networks[0]
	n.Members = append(slices.Clone(n.Members), member)
	s.apply(n)
	for who, h := range map[string]*networktest.Host{"a client": o.client, "a machine of the same network": neighbour.Host, "the server": s.Host, "another server": o.servers[1].Host} {
		conn, err := dial(h, "tcp", netip.AddrPortFrom(o.floatingIP, 7).String(), 10*time.Second)
		if err != nil {
			t.Errorf("%s cannot reach the forwarded port: %v", who, err)
			continue
		}
		checkEcho(t, conn, who)
		_ = conn.Close()
		if conn, err := dial(h, "tcp", netip.AddrPortFrom(o.floatingIP, 9).String(), 500*time.Millisecond); err == nil {
			_ = conn.Close()
			t.Errorf("%s reached a port that is not forwarded", who)
		}
	}
	conn, err := dial(o.client, "udp", netip.AddrPortFrom(o.floatingIP, 53).String(), time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
	_, err = conn.Write([]byte("?"))
	if _, failed := conn.Read(make([]byte, 10)); err != nil || failed != nil {
		t.Errorf("UDP: write error %v, read error %v", err, failed)
	}
}

func TestFloatingIPHidesWorkloads(t *testing.T) {
	testHidesWorkloads(t, newFloatingIPEnv(t), "10.7.0.3", "10.8.0.3")
}

// testHidesWorkloads checks that a workload on the same server appears neither with its own address, which another project can
// choose, nor with the gateway's, which passes every firewall. The arguments are addresses in the machine's network and in another.
func testHidesWorkloads(t *testing.T, o *floatingIPEnv, near, far string) {
	o.startOn(0)
	s := o.servers[0]
	var ln net.Listener
	o.machine.Do(func() (err error) { ln, err = net.Listen("tcp", ":7"); return err })
	defer ln.Close()
	neighbour, stranger := newGuest(t, "db", "52:54:00:00:00:03", near), newGuest(t, "spy", "52:54:00:00:00:04", far)
	farSubnet := netip.PrefixFrom(stranger.Addresses[0], o.subnet.Bits()).Masked()
	networks := []layout.Network{s.networks[0], {ID: "spy", Name: "spy", Number: 2, NAT: true, Subnets: []netip.Prefix{farSubnet}}}
	for i, g := range []*guest{neighbour, stranger} {
		g.start(s)
		g.Do(func() error {
			return netlink.RouteAdd(&netlink.Route{Gw: ipam.Gateway(networks[i].Subnets[0]).AsSlice()})
		})
		g.Tap, g.Local = layout.TapName(g.Machine, g.MAC), true
		networks[i].Members = append(slices.Clone(networks[i].Members), g.Member)
	}
	s.apply(networks...)
	target := netip.AddrPortFrom(o.floatingIP, 7).String()
	check := func(g *guest, port int) {
		g.Do(func() error {
			conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: 10 * time.Second}).Dial("tcp", target)
			if err == nil {
				t.Cleanup(func() { _ = conn.Close() })
			}
			return err
		})
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if from := netip.MustParseAddrPort(conn.RemoteAddr().String()); from.Addr() != o.floatingIP || from.Port() < 1024 {
			t.Errorf("%s connected from %s", g.Machine, from)
		}
		_ = conn.Close()
	}
	check(neighbour, 700)
	check(stranger, 700)
	check(&guest{s.Host, layout.Member{Machine: "the server"}}, 700)
	s.Do(func() error { // br_netfilter, if it is loaded, takes another path, on which a machine cannot reach itself.
		_ = os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("0"), 0)
		_ = os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-ip6tables", []byte("0"), 0)
		return nil
	})
	check(neighbour, 701)
	check(o.machine, 701)
	networks = slices.Clone(networks)
	networks[1].NAT, networks[1].Isolated = false, true
	s.apply(networks...)
	if conn, err := dial(stranger.Host, "tcp", target, time.Second); err == nil {
		_ = conn.Close()
		t.Error("a machine in an isolated network reached the floating IP")
	}
}

func TestHostNetworkCannotPoseAsAFloatingIP(t *testing.T) {
	o := newFloatingIPEnv(t)
	o.startOn(0)
	var own, outside net.Listener
	o.machine.Do(func() (err error) { own, err = net.Listen("tcp", ":7"); return err })
	defer own.Close()
	o.client.Do(func() (err error) { outside, err = net.Listen("tcp", ":7"); return err })
	defer outside.Close()
	posed := o.client.Capture("lan0", slices.Concat(o.floatingIP.AsSlice(), o.clientIP.AsSlice()))
	for _, c := range []struct {
		from, to string
		connects bool
	}{
		{"10.91.0.1:700", "10.91.0.254:7", true},
		{"10.91.0.50:702", "10.91.0.254:7", false},
		{"10.91.0.1:703", "10.91.0.50:7", true},
	} {
		from := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.from))
		d := net.Dialer{LocalAddr: from, Timeout: time.Second, Control: markAsHostNetwork}
		if c.connects {
			d.Timeout = 30 * time.Second
		}
		err := o.servers[0].Try(func() error {
			conn, err := d.Dial("tcp", c.to)
			if err != nil {
				return err
			}
			return conn.Close()
		})
		if (err == nil) != c.connects {
			t.Fatalf("connect from %s to %s: %v", c.from, c.to, err)
		}
	}
	if posed() {
		t.Error("the server sent a packet from the floating IP")
	}
	conn, err := own.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if from := netip.MustParseAddrPort(conn.RemoteAddr().String()); from.Addr() != o.floatingIP {
		t.Errorf("the machine saw the client %s", from)
	}
}

func markAsHostNetwork(_, _ string, c syscall.RawConn) (err error) {
	_ = c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, layout.MarkHostNetwork)
	})
	return err
}
