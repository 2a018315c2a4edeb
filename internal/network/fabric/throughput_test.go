package fabric

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// BenchmarkThroughput measures one TCP connection between simulated machines, without real guests.
// The machines are on one server, on two servers, or on two servers with encryption. These runs
// alternate with two baseline runs between plain hosts on the same kind of link. One baseline
// connects the hosts directly, and the other uses a manually configured tunnel.
func BenchmarkThroughput(b *testing.B) {
	const at1, at2 = "192.0.2.1", "192.0.2.2"
	web, db, far := threeMachines(b, at1, at2, false)
	secret, _, farSecret := threeMachines(b, at1, at2, true)
	h1, h2 := networktest.NewHost(b), networktest.NewHost(b)
	networktest.Connect(h1, networktest.End{Name: "eth0", Address: at1 + "/24"}, h2, networktest.End{Name: "eth0", Address: at2 + "/24"})
	manualTunnel(h1, at1, at2, "10.8.0.1/24")
	manualTunnel(h2, at2, at1, "10.8.0.2/24")

	ways := []struct {
		what     string
		from, to *networktest.Host
		address  string
	}{
		{"two hosts, direct", h1, h2, at2},
		{"two hosts, manual VXLAN tunnel", h1, h2, "10.8.0.2"},
		{"two machines on one server", web.Host, db.Host, "10.7.0.3"},
		{"two machines on two servers", web.Host, far.Host, "10.7.0.4"},
		{"two machines on two servers, encrypted", secret.Host, farSecret.Host, "10.7.0.4"},
	}
	all := make([][]float64, len(ways))
	for range 5 {
		for i, w := range ways {
			all[i] = append(all[i], throughput(b, w.from, w.to, w.address))
		}
	}
	b.Log("| path | median MiB/s | relative to direct |")
	for i, w := range ways {
		slices.Sort(all[i])
		b.Logf("| %s | %.0f | %.2f |", w.what, all[i][2], all[i][2]/all[0][2])
	}
	b.ReportMetric(0, "ns/op")
}

// threeMachines returns two machines on one server and one on another, with all firewall rules
// installed.
func threeMachines(b *testing.B, at1, at2 string, encrypted bool) (web, db, far *guest) {
	s1, s2 := newServer(b, at1), newServer(b, at2)
	networktest.Connect(s1.Host, networktest.End{Name: "eth0", Address: at1 + "/24"}, s2.Host, networktest.End{Name: "eth0", Address: at2 + "/24"})
	web, db, far = newGuest(b, "web", "52:54:00:00:00:02", "10.7.0.2"), newGuest(b, "db", "52:54:00:00:00:03", "10.7.0.3"), newGuest(b, "far", "52:54:00:00:00:04", "10.7.0.4")
	web.start(s1)
	db.start(s1)
	far.start(s2)
	where := map[*guest]string{web: at1, db: at1, far: at2}
	if encrypted {
		peer1, peer2 := s1.enableEncryption(b), s2.enableEncryption(b)
		s1.apply(encryptedViewFrom(at1, where, peer2))
		s2.apply(encryptedViewFrom(at2, where, peer1))
		return web, db, far
	}
	for s, way := range map[*server][2]string{s1: {at1, at2}, s2: {at2, at1}} {
		s.fabric.opts.Protect, s.fabric.opts.Protected = filter.Apply, filter.Installed
		n := viewFrom(way[0], where)
		n.Servers = []netip.Addr{netip.MustParseAddr(way[1])}
		s.apply(n)
	}
	return web, db, far
}

func manualTunnel(h *networktest.Host, from, to, address string) {
	h.Do(func() error {
		a := netlink.NewLinkAttrs()
		a.Name, a.MTU = "tunnel", layout.MTU
		err := netlink.LinkAdd(&netlink.Vxlan{LinkAttrs: a, VxlanId: 7, SrcAddr: net.ParseIP(from), Group: net.ParseIP(to), Port: 4789, Learning: true})
		if err != nil {
			return err
		}
		return networktest.End{Name: "tunnel", Address: address}.Up()
	})
}

// throughput measures the transfer rate from one host to another, in MiB/s.
func throughput(b *testing.B, from, to *networktest.Host, address string) float64 {
	var ln net.Listener
	var out net.Conn
	to.Do(func() (err error) { ln, err = net.Listen("tcp", address+":0"); return err })
	defer ln.Close()
	from.Do(func() (err error) { out, err = net.DialTimeout("tcp", ln.Addr().String(), 10*time.Second); return err })
	in, err := ln.Accept()
	if err != nil {
		b.Fatal(err)
	}
	defer in.Close()
	began := time.Now()
	go func() {
		defer out.Close()
		data := make([]byte, 1<<20)
		for time.Since(began) < time.Second {
			if _, err := out.Write(data); err != nil {
				return
			}
		}
	}()
	n, err := io.Copy(io.Discard, in)
	if err != nil {
		b.Fatal(err)
	}
	return float64(n) / (1 << 20) / time.Since(began).Seconds()
}
