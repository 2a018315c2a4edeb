package fabric

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"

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
	inject := func(src, dst string, payload []byte) {
		from, err1 := net.ParseMAC(src)
		to, err2 := net.ParseMAC(dst)
		header := binary.BigEndian.AppendUint32([]byte{8, 0, 0, 0}, n.Number<<8)
		_, err := conn.Write(slices.Concat(header, to, from, []byte{0x88, 0xb5}, payload))
		if err := errors.Join(err1, err2, err); err != nil {
			t.Fatal(err)
		}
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
}
