package fabric

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestForgedVXLANFrames checks that forged frames are dropped, even if their VXLAN packets have
// another server's source address.
func TestForgedVXLANFrames(t *testing.T) {
	const at, peer = "192.0.2.1", "192.0.2.2"
	s, attacker := newServer(t, at), networktest.NewHost(t)
	s.fabric.opts.Protect = filter.Apply
	networktest.Connect(s.Host, networktest.End{Name: "eth0", Address: at + "/24"}, attacker, networktest.End{Name: "eth0", Address: peer + "/24"})
	web, db := newGuest(t, "web", "52:54:00:00:00:02", "10.7.0.2"), newGuest(t, "db", "52:54:00:00:00:03", "10.7.0.3")
	far := newGuest(t, "far", "52:54:00:00:00:04", "10.7.0.4")
	web.start(s)
	db.start(s)
	n := viewFrom(at, map[*guest]string{web: at, db: at, far: peer})
	n.Servers = []netip.Addr{netip.MustParseAddr(peer)}
	gateway := gatewayMAC(n).String()

	var conn net.Conn
	attacker.Do(func() (err error) {
		conn, err = net.Dial("udp", netip.AddrPortFrom(netip.MustParseAddr(at), layout.Port).String())
		return err
	})
	defer conn.Close()
	send := func(frame []byte) {
		if _, err := conn.Write(append(binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, n.Number<<8), frame...)); err != nil {
			t.Fatal(err)
		}
	}
	inject := func(src, dst string, payload []byte) {
		from, err1 := net.ParseMAC(src)
		to, err2 := net.ParseMAC(dst)
		if err := errors.Join(err1, err2); err != nil {
			t.Fatal(err)
		}
		send(slices.Concat(to, from, []byte{0x88, 0xb5}, payload))
	}
	admitOutside := []layout.Rule{{Allow: true, Anyone: true}}
	for _, tt := range []struct {
		name, src, dst string
		rules          []layout.Rule
		delivered      bool
	}{
		{"unknown source", "52:54:00:aa:bb:cc", web.MAC, nil, false},
		{"source of a local machine", db.MAC, web.MAC, nil, false},
		{"source of the gateway", gateway, web.MAC, nil, false},
		{"broadcast", far.MAC, "ff:ff:ff:ff:ff:ff", nil, false},
		{"multicast", far.MAC, "33:33:00:00:00:01", nil, false},
		{"addressed to the gateway", far.MAC, gateway, nil, false},
		{"routed by another server", gateway, web.MAC, admitOutside, true},
	} {
		n.Rules = tt.rules
		s.apply(n)
		payload, marker := []byte("payload: "+tt.name), []byte("marker: "+tt.name)
		receiver, device := web.Host, "eth0"
		if tt.dst == gateway {
			receiver, device = s.Host, n.Bridge()
		}
		gotPayload, gotMarker := receiver.Capture(device, payload), web.Capture("eth0", marker)
		inject(tt.src, tt.dst, payload)
		inject(far.MAC, web.MAC, marker) // a valid frame that follows the forged one
		until(t, "the valid frame arrives", gotMarker)
		if tt.delivered {
			until(t, tt.name, gotPayload)
		} else if gotPayload() {
			t.Errorf("%s: the forged frame was delivered", tt.name)
		}
	}

	// The bridge passes a link-local frame to the host as if the tunnel had received it for itself.
	s.Do(func() error {
		return errors.Join(writeSysctl("/proc/sys/net/ipv4/conf/all/rp_filter", "0"),
			writeSysctl("/proc/sys/net/ipv4/conf/"+n.Tunnel()+"/rp_filter", "0"))
	})
	const sender, forgedIP = "\x52\x54\x00\x00\x00\x04", "\xc0\x00\x02\x63"
	const arp = "\x08\x06\x00\x01\x08\x00\x06\x04\x00\x01" + sender + forgedIP + sender + "\xc0\x00\x02\x01"
	gotMarker := web.Capture("eth0", []byte("last marker"))
	send([]byte("\x01\x80\xc2\x00\x00\x0e" + sender + arp))
	inject(far.MAC, web.MAC, []byte("last marker"))
	until(t, "the valid frame arrives", gotMarker)
	s.Do(func() error {
		list, err := netlink.NeighList(0, netlink.FAMILY_V4)
		if slices.ContainsFunc(list, func(n netlink.Neigh) bool { return n.IP.Equal(net.IP(forgedIP)) }) {
			t.Error("a link-local frame from the tunnel has reached the host")
		}
		return err
	})
}
