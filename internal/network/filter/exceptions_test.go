package filter

import (
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestExceptions(t *testing.T) {
	const (
		ownMAC, virtualMAC        = "\x52\x54\x00\x00\x00\x02", "\x00\x00\x5e\x00\x01\x07"
		ownIP, virtualIP, otherIP = "\x0a\x07\x00\x02", "\x0a\x07\x00\x64", "\x0a\x07\x00\x03"
		vlan10, vlan11, vlan12    = "\x81\x00\x00\x0a", "\x81\x00\x00\x0b", "\x81\x00\x00\x0c"
	)
	arp := func(mac, tags, ip string) string {
		return "\xff\xff\xff\xff\xff\xff" + mac + tags + "\x08\x06\x00\x01\x08\x00\x06\x04\x00\x01" + mac + ip + mac + ip
	}
	vrrp := &layout.Exceptions{IPs: prefixes("10.7.0.100/32"), MACs: []string{"00:00:5e:00:01:07"}}
	trunk, anything := &layout.Exceptions{VLANs: []uint32{11, 10}}, &layout.Exceptions{AnyAddress: true}
	w := newTestbed(t)
	w.network.LAN = w.network.Bridge()
	w.network.Members[1].Exceptions = &layout.Exceptions{VLANs: []uint32{10, 12}}
	w.machine.Do(func() error { return os.WriteFile("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", []byte("1"), 0) })
	var want uint64
	for _, tc := range []struct {
		name             string
		allowed          *layout.Exceptions
		frame            string
		arrives, counted bool
	}{
		{"virtual IP by default", nil, arp(ownMAC, "", virtualIP), false, true},
		{"tag by default", nil, arp(ownMAC, vlan10, ownIP), false, true},
		{"allowed addresses", vrrp, arp(virtualMAC, "", virtualIP), true, false},
		{"other IP", vrrp, arp(virtualMAC, "", otherIP), false, true},
		{"no anti-spoofing", anything, arp(virtualMAC, "", otherIP), true, false},
		{"tag without anti-spoofing", anything, arp(ownMAC, vlan10, ownIP), false, true},
		{"VLAN of both", trunk, arp(ownMAC, vlan10, otherIP), true, false},
		{"VLAN of the sender", trunk, arp(ownMAC, vlan11, ownIP), false, false},
		{"VLAN of the receiver", trunk, arp(ownMAC, vlan12, ownIP), false, true},
		{"two tags", trunk, arp(ownMAC, vlan10+vlan12, ownIP), false, true},
		{"other MAC in a trunk", trunk, arp(virtualMAC, vlan10, ownIP), false, true},
	} {
		w.network.Members[0].Exceptions = tc.allowed
		w.apply()
		heard, done := w.db.Capture("eth0", []byte("test "+tc.name)), w.db.Capture("eth0", []byte("end "+tc.name))
		w.machine.SendFrame(tc.frame + "test " + tc.name)
		w.machine.SendFrame(arp(ownMAC, "", ownIP) + "end " + tc.name)
		for deadline := time.Now().Add(timeout); !done() || tc.arrives && !heard(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s: a valid frame was dropped", tc.name)
			}
		}
		if tc.counted {
			want++
		}
		w.server.Do(func() error {
			counters, err := SpoofedPackets()
			if got := counters[w.network.Members[0].Tap]; got != want || heard() != tc.arrives {
				t.Errorf("%s: arrived = %v, counter = %d; want %v, %d", tc.name, heard(), got, tc.arrives, want)
			}
			return err
		})
	}
}

// A foreign source address is valid within an overlay, but must not leave it.
func TestForeignSourceStaysInOverlay(t *testing.T) {
	w := newTestbed(t)
	w.network.Members[0].Exceptions = &layout.Exceptions{IPs: prefixes("0.0.0.0/0")}
	w.apply()
	w.machine.Do(networktest.End{Name: "eth0", Address: "192.0.2.77/32"}.Up)
	w.db.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(webAddress)}) })
	listen(t, w.db, "10.7.0.3:80")
	if !reaches(t, w.machine, "192.0.2.77", "10.7.0.3:80") {
		t.Error("an allowed source address was dropped within the network")
	}
	leaked := w.outside.Capture("eth0", []byte{192, 0, 2, 77})
	if !blocked(t, w.machine, "192.0.2.77", externalAddress+":80") || leaked() {
		t.Error("a foreign source address left the network")
	}
}

func TestNoIPv6ToHostFromIPv4Overlay(t *testing.T) {
	w := newTestbed(t)
	w.network.Members[0].Exceptions = &layout.Exceptions{AnyAddress: true}
	w.server.Do(networktest.End{Name: w.network.Bridge(), Address: "fd99::1/64"}.Up)
	w.machine.Do(networktest.End{Name: "eth0", Address: "fe80::2/64"}.Up)
	w.machine.Do(func() error { return exec.Command("ip", "route", "add", "fd99::1", "dev", "eth0").Run() })
	listen(t, w.server, "[fd99::1]:22")
	if !reaches(t, w.machine, "", "[fd99::1]:22") {
		t.Fatal("the host is unreachable even without rules")
	}
	w.apply()
	if !blocked(t, w.machine, "", "[fd99::1]:22") {
		t.Error("a machine reached its host from a link-local address")
	}
}
