package ingress

import (
	"encoding/binary"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

// bridgedTap returns a TAP device with virtio headers, which is a port of the bridge br0.
func bridgedTap(t *testing.T, h *networktest.Host) *netlink.Tuntap {
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}
	tap := &netlink.Tuntap{
		LinkAttrs: netlink.LinkAttrs{Name: "tap0"}, Mode: netlink.TUNTAP_MODE_TAP, Queues: 1, NonPersist: true,
		Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR,
	}
	h.Do(func() error {
		return errors.Join(netlink.LinkAdd(bridge), netlink.LinkAdd(tap), netlink.LinkSetMaster(tap, bridge),
			netlink.LinkSetUp(bridge), netlink.SetPromiscOn(bridge), netlink.LinkSetUp(tap))
	})
	t.Cleanup(func() { _ = tap.Fds[0].Close() })
	return tap
}

// send writes a frame whose checksum is offloaded to the given position, or is complete if that is 0.
func send(t *testing.T, tap *netlink.Tuntap, frame string, position uint16) {
	t.Helper()
	header := make([]byte, 10) // struct virtio_net_hdr
	if position != 0 {
		header[0] = unix.VIRTIO_NET_HDR_F_NEEDS_CSUM
		binary.NativeEndian.PutUint16(header[6:], position-2) // csum_start
		binary.NativeEndian.PutUint16(header[8:], 2)          // csum_offset
	}
	if _, err := tap.Fds[0].Write(append(header, frame...)); err != nil {
		t.Fatal(err)
	}
}

func TestGuard(t *testing.T) {
	const (
		sender       = "\x52\x54\x00\x00\x00\x02"
		addresses    = "\xff\xff\xff\xff\xff\xff" + sender
		other        = addresses + "\x88\xb5"
		tcp, udp     = "\x06", "\x11"
		icmp, icmp6  = "\x01", "\x3a"
		options, gre = "\x3c", "\x2f"
	)
	zeros := func(n int) string { return strings.Repeat("\x00", n) }
	ipv4 := func(first, fragment, protocol string) string {
		return "\x08\x00" + first + zeros(5) + fragment + "\x40" + protocol + zeros(10)
	}
	plain := func(protocol string) string { return addresses + ipv4("\x45", "\x40\x00", protocol) }
	ipv6 := func(next string) string { return addresses + "\x86\xdd\x60" + zeros(5) + next + zeros(33) }
	h := networktest.NewHost(t)
	tap := bridgedTap(t, h)
	h.Do(func() error { // A bridge with these settings drops the test's packets, which have invalid IP headers.
		for _, name := range []string{"iptables", "ip6tables"} {
			if err := os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-"+name, []byte("0"), 0); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
		guard, err := NewGuard()
		return errors.Join(err, guard.Protect(tap), Detach(tap, StageHold))
	})
	for _, c := range []struct {
		name, headers string
		position      uint16
		passes        bool
	}{
		{"complete", plain(icmp), 0, true},
		{"complete, to 00:00", "\x00\x00\x5e\x00\x01\x07" + other[6:], 0, true},
		{"BPDU", "\x01\x80\xc2\x00\x00\x00" + other[6:], 0, false},
		{"other multicast", "\x01\x80\xc2\x00\x00\x10" + other[6:], 0, true},
		{"UDP checksum", plain(udp), 40, true},
		{"UDP length", plain(udp), 39, false},
		{"UDP port", plain(udp), 36, false},
		{"UDP tunnel", plain(udp), 100, true},
		{"GRE tunnel", plain(gre), 74, true},
		{"TCP checksum", plain(tcp), 50, true},
		{"TCP flags", plain(tcp), 46, false},
		{"tagged UDP checksum", addresses + "\x81\x00\x00\x0a" + plain(udp)[12:], 44, true},
		{"tagged UDP port", addresses + "\x81\x00\x00\x0a" + plain(udp)[12:], 40, false},
		{"port after IP options", addresses + ipv4("\x46", "\x00\x00", udp), 40, false},
		{"fragment", addresses + ipv4("\x45", "\x00\x01", udp), 40, false},
		{"ICMP", plain(icmp), 60, false},
		{"no IP", other, 60, false},
		{"IPv6 TCP checksum", ipv6(tcp), 70, true},
		{"IPv6 UDP port", ipv6(udp), 56, false},
		{"NDP target", ipv6(icmp6), 76, false},
		{"UDP checksum after an extension", ipv6(options) + udp + "\x01", 76, true},
		{"UDP port after an extension", ipv6(options) + udp + "\x01", 72, false},
		{"two extensions", ipv6(options) + options + "\x00", 100, false},
	} {
		body := zeros(100) + "test " + c.name + "."
		// The addresses must be unchanged, but a capture does not show the VLAN tag.
		want := strings.Replace(c.headers, "\x81\x00\x00\x0a", "", 1) + body
		heard, done := h.Capture("br0", []byte(want)), h.Capture("br0", []byte("end "+c.name+"."))
		send(t, tap, c.headers+body, c.position)
		send(t, tap, other+"end "+c.name+".", 0)
		for deadline := time.Now().Add(10 * time.Second); (!done() || c.passes && !heard()) && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
		}
		if heard() != c.passes || !done() {
			t.Errorf("%s: passed = %t, want %t", c.name, heard(), c.passes)
		}
	}
}
