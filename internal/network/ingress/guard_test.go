package ingress

import (
	"encoding/binary"
	"errors"
	"fmt"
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

// offload is struct virtio_net_hdr.
type offload struct {
	Flags, SegmentType                                       uint8
	HeaderBytes, SegmentBytes, ChecksumStart, ChecksumOffset uint16
}

// checksumAt returns an offload whose checksum goes to a position in the frame.
func checksumAt(position uint16) offload {
	return offload{Flags: unix.VIRTIO_NET_HDR_F_NEEDS_CSUM, ChecksumStart: position - 2, ChecksumOffset: 2}
}

// fragments returns an offload that splits a UDP datagram whose header is at the given position.
func fragments(header, size uint16) offload {
	return offload{unix.VIRTIO_NET_HDR_F_NEEDS_CSUM, unix.VIRTIO_NET_HDR_GSO_UDP, 0, size, header, 6}
}

func send(t *testing.T, tap *netlink.Tuntap, frame string, o offload) {
	t.Helper()
	header, err := binary.Append(nil, binary.NativeEndian, o)
	if err == nil {
		_, err = tap.Fds[0].Write(append(header, frame...))
	}
	if err != nil {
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
		frameBytes   = 256 // The IP headers below agree with it.
	)
	zeros := func(n int) string { return strings.Repeat("\x00", n) }
	ipv4 := func(first, fragment, protocol string) string {
		return "\x08\x00" + first + "\x00\x00\xf2\x00\x00" + fragment + "\x40" + protocol + zeros(10)
	}
	plain := func(protocol string) string { return addresses + ipv4("\x45", "\x40\x00", protocol) }
	ipv6 := func(next string) string { return addresses + "\x86\xdd\x60\x00\x00\x00\x00\xca" + next + zeros(33) }
	h := networktest.NewHost(t)
	tap := bridgedTap(t, h)
	h.Do(func() error { // A bridge with these settings drops the test's packets, which have invalid IP headers.
		for _, name := range []string{"iptables", "ip6tables"} {
			if err := os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-"+name, []byte("0"), 0); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
		guard, err := NewGuard()
		return errors.Join(err, guardWithoutChecksums().Protect(tap), guard.Protect(tap), Detach(tap, StageHold))
	})
	for _, c := range []struct {
		name, headers string
		offload       offload
		passes        bool
	}{
		{"complete", plain(icmp), offload{}, true},
		{"complete, to 00:00", "\x00\x00\x5e\x00\x01\x07" + other[6:], offload{}, true},
		{"BPDU", "\x01\x80\xc2\x00\x00\x00" + other[6:], offload{}, false},
		{"other multicast", "\x01\x80\xc2\x00\x00\x10" + other[6:], offload{}, true},
		{"UDP checksum", plain(udp), checksumAt(40), true},
		{"UDP length", plain(udp), checksumAt(39), false},
		{"UDP port", plain(udp), checksumAt(36), false},
		{"UDP tunnel", plain(udp), checksumAt(100), true},
		{"GRE tunnel", plain(gre), checksumAt(74), true},
		{"TCP checksum", plain(tcp), checksumAt(50), true},
		{"TCP flags", plain(tcp), checksumAt(46), false},
		{"tagged UDP checksum", addresses + "\x81\x00\x00\x0a" + plain(udp)[12:], checksumAt(44), true},
		{"tagged UDP port", addresses + "\x81\x00\x00\x0a" + plain(udp)[12:], checksumAt(40), false},
		{"port after IP options", addresses + ipv4("\x46", "\x00\x00", udp), checksumAt(40), false},
		{"fragment", addresses + ipv4("\x45", "\x00\x01", udp), checksumAt(40), false},
		{"ICMP", plain(icmp), checksumAt(60), false},
		{"no IP", other, checksumAt(60), false},
		{"IPv6 TCP checksum", ipv6(tcp), checksumAt(70), true},
		{"IPv6 UDP port", ipv6(udp), checksumAt(56), false},
		{"NDP target", ipv6(icmp6), checksumAt(76), false},
		{"TCP checksum after an extension", ipv6(options) + tcp + "\x01", checksumAt(86), true},
		{"TCP port after an extension", ipv6(options) + tcp + "\x01", checksumAt(72), false},
		{"GRE checksum", plain(gre), checksumAt(38), true},
		{"UFO", plain(udp), fragments(34, 64), true},
		{"UFO of IPv6", ipv6(udp), fragments(54, 64), true},
		{"UFO with tiny fragments", plain(udp), fragments(34, 4), false},
		{"UFO with a wrong length", addresses + "\x08\x00\x45\x00\x00\x00" + plain(udp)[18:], fragments(34, 64), false},
		{"UFO of a fragment", addresses + ipv4("\x45", "\x00\x01", udp), fragments(34, 64), false},
		{"UFO after an extension", ipv6(options) + udp + "\x00", fragments(62, 64), false},
		{"two extensions", ipv6(options) + options + "\x00", checksumAt(100), false},
	} {
		body := fmt.Sprintf("%*s", frameBytes-len(c.headers), "test "+c.name+".")
		// The addresses must be unchanged, but a capture does not show the VLAN tag.
		want := strings.Replace(c.headers, "\x81\x00\x00\x0a", "", 1) + body
		heard, done := h.Capture("br0", []byte(want)), h.Capture("br0", []byte("end "+c.name+"."))
		send(t, tap, c.headers+body, c.offload)
		send(t, tap, other+"end "+c.name+".", offload{})
		for deadline := time.Now().Add(10 * time.Second); (!done() || c.passes && !heard()) && time.Now().Before(deadline); {
			time.Sleep(time.Millisecond)
		}
		if heard() != c.passes || !done() {
			t.Errorf("%s: passed = %t, want %t", c.name, heard(), c.passes)
		}
	}
}
