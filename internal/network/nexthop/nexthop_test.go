package nexthop

import (
	"errors"
	"flag"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

var fill = flag.Bool("fill", false, "fill the kernel's neighbour table, which disturbs all of the host's traffic")

// ip runs commands of the ip program on a host.
func ip(t *testing.T, h *networktest.Host, commands ...string) (output string) {
	t.Helper()
	h.Do(func() error {
		cmd := exec.Command("ip", "-batch", "-")
		cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
		out, err := cmd.CombinedOutput()
		if output = string(out); err != nil {
			t.Log(output)
		}
		return err
	})
	return output
}

func pinOn(h *networktest.Host, destinations ...string) *Pins {
	var pins Pins
	var list []netip.Addr
	for _, d := range destinations {
		list = append(list, netip.MustParseAddr(d))
	}
	h.Do(func() error { return pins.Set(list) })
	return &pins
}

// newPair returns the hosts 10.0.0.1 and 10.0.0.2. The second also has the address 10.0.0.3.
func newPair(t *testing.T) (a, b *networktest.Host) {
	a, b = networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(a, networktest.End{Name: "eth0", Address: "10.0.0.1/24"}, b, networktest.End{Name: "eth0", Address: "10.0.0.2/24"})
	ip(t, b, "address add 10.0.0.3/24 dev eth0")
	return a, b
}

// connect opens a TCP connection from one host to an address of another.
func connect(from, to *networktest.Host, address string, timeout time.Duration) error {
	var ln net.Listener
	to.Do(func() (err error) {
		ln, err = net.Listen("tcp", net.JoinHostPort(address, "0"))
		return err
	})
	defer ln.Close()
	return from.Try(func() error {
		conn, err := net.DialTimeout("tcp", ln.Addr().String(), timeout)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func TestPinFollowsRoutes(t *testing.T) {
	a, _ := newPair(t)
	ip(t, a,
		"address add fd00::1/64 dev eth0 nodad",
		"route add 10.1.0.0/16 via 10.0.0.4",
		"route add 10.2.0.0/16 nexthop via 10.0.0.5 nexthop via 10.0.0.6",
		"route add 10.3.0.0/16 via inet6 fd00::7",
		"route add blackhole 10.4.0.0/16",
		"neighbour add 10.0.0.8 lladdr 02:00:00:00:00:08 dev eth0")
	pins := pinOn(a, "10.0.0.2", "10.1.0.1", "10.2.0.1", "10.3.0.1", "10.4.0.1", "10.5.0.1", "fd00::2", "10.0.0.1", "fd00::1",
		"10.0.0.8", "::ffff:10.0.0.8")
	var pinned []string
	for line := range strings.Lines(ip(t, a, "neighbour show nud all")) {
		if f := strings.Fields(line); slices.Contains(f, "extern_learn") {
			pinned = append(pinned, f[0]+"%"+f[2])
		}
	}
	slices.Sort(pinned)
	want := "0.0.0.0%lo 10.0.0.2%eth0 10.0.0.4%eth0 10.0.0.5%eth0 10.0.0.6%eth0 fd00::1%lo fd00::2%eth0 fd00::7%eth0"
	if got := strings.Join(pinned, " "); got != want {
		t.Errorf("pinned entries:\n%s\nwant\n%s", got, want)
	}
	a.Do(func() error { return pins.Set([]netip.Addr{netip.MustParseAddr("10.1.0.1")}) })
	if got := ip(t, a, "neighbour show nud all dev eth0"); strings.Count(got, "extern_learn") != 1 {
		t.Errorf("want only 10.0.0.4 to stay pinned:\n%s", got)
	}
	if got := ip(t, a, "neighbour show 10.0.0.8"); !strings.Contains(got, "PERMANENT") {
		t.Errorf("the operator's entry has changed: %s", got)
	}
}

// A server may get a new NIC, and a router's address may move to another router.
func TestPinnedEntryStaysDynamic(t *testing.T) {
	a, b := newPair(t)
	ip(t, a, "ntable change name arp_cache dev eth0 base_reachable 100 delay_probe 100 retrans 100")
	for _, mac := range []string{"02:00:00:00:00:01", "02:00:00:00:00:02"} {
		ip(t, b, "link set eth0 address "+mac)
		pinOn(a, "10.0.0.2", "127.0.0.1")
		if err := errors.Join(connect(a, b, "10.0.0.2", time.Minute), connect(a, a, "127.0.0.1", time.Minute)); err != nil {
			t.Fatal(err)
		}
		if got := ip(t, a, "neighbour show 10.0.0.2"); !strings.Contains(got, mac+" extern_learn") {
			t.Errorf("got the entry %q, want a pinned one with %s", got, mac)
		}
	}
}

func TestPinnedHopsWorkInFullTable(t *testing.T) {
	a, b := newPair(t)
	if *fill {
		fillTable(t)
		if connect(a, b, "10.0.0.3", 3*time.Second) == nil {
			t.Fatal("the table is not full")
		}
	}
	pinOn(a, "10.0.0.2")
	pinOn(b, "10.0.0.1")
	if err := connect(a, b, "10.0.0.2", 30*time.Second); err != nil {
		t.Error(err)
	}
}

// fillTable fills the ARP table from a namespace of its own, with entries that await an answer for minutes.
func fillTable(t *testing.T) {
	hostile := networktest.NewHost(t)
	ip(t, hostile, "link add eth0 up type veth peer eth1", "link set eth1 up", "ntable change name arp_cache dev eth0 retrans 60000")
	t.Cleanup(func() { ip(t, hostile, "link delete eth0") })
	hostile.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		for next := netip.MustParseAddr("10.0.0.1"); err == nil; next = next.Next() {
			err = netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Attrs().Index, IP: next.AsSlice(), Flags: netlink.NTF_USE})
		}
		if errors.Is(err, unix.ENOBUFS) {
			return nil
		}
		return err
	})
}
