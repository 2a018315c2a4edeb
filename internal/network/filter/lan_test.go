package filter

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestManagedLAN checks that on a bridged network with managed addresses, a machine can use only
// its own address, and its DHCP requests reach no other host.
func TestManagedLAN(t *testing.T) {
	w := newTestbed(t)
	w.network.LAN = w.network.Bridge()
	const db, another = "10.7.0.3", "10.7.0.77"
	listen(t, w.db, ":80")
	var questions net.PacketConn
	w.db.Do(func() (err error) {
		questions, err = net.ListenPacket("udp", db+":67")
		return err
	})
	defer questions.Close()
	heard := func(within time.Duration) bool {
		w.machine.Do(func() error {
			conn, err := net.Dial("udp", db+":67")
			if err != nil {
				return err
			}
			defer conn.Close()
			_, err = conn.Write([]byte("x"))
			return err
		})
		_ = questions.SetReadDeadline(time.Now().Add(within))
		_, _, err := questions.ReadFrom(make([]byte, 10))
		return err == nil
	}
	if !heard(timeout) {
		t.Fatal("the request does not arrive even without rules")
	}
	w.apply()
	if heard(blockedTimeout) {
		t.Error("another host on the LAN received the DHCP request")
	}
	if !reaches(t, w.machine, webAddress, db+":80") {
		t.Error("the machine cannot use its own address")
	}
	w.machine.Do(func() error { return networktest.End{Name: "eth0", Address: another + "/24"}.Up() })
	if !blocked(t, w.machine, another, db+":80") {
		t.Error("the machine used another address of the LAN")
	}
}

func TestUnmanagedLANCannotClaimAServer(t *testing.T) {
	w := newTestbed(t)
	w.network.LAN, w.network.Subnets = w.network.Bridge(), nil
	server4, server6, monitor4, monitor6 := "10.7.0.71", "fd07::71", "10.7.0.72", "fd07::72"
	w.network.Underlay.Addresses = []netip.Addr{netip.MustParseAddr(server4), netip.MustParseAddr(server6)}
	w.network.Underlay.Storage = []netip.Addr{netip.MustParseAddr(monitor4), netip.MustParseAddr(monitor6)}
	w.network.Underlay.StorageClients = []netip.Addr{netip.MustParseAddr("10.7.0.73")}
	w.apply()
	w.db.Do(func() error { return networktest.End{Name: "eth0", Address: "fd07::3/64"}.Up() })
	listen(t, w.db, ":80")
	listen(t, w.machine, ":80")
	for claimed, free := range map[string]bool{
		"10.7.0.77": true, "fd07::77": true, server4: false, server6: false, monitor4: false, monitor6: false, "10.7.0.73": false,
	} {
		peer, length, check := "10.7.0.3", "/24", blocked
		if strings.Contains(claimed, ":") {
			peer, length = "fd07::3", "/64"
		}
		if free {
			check = reaches
		}
		w.machine.Do(func() error {
			known, err := netlink.NeighList(0, netlink.FAMILY_ALL)
			for _, n := range known { // The machine must send requests too.
				_ = netlink.NeighDel(&n)
			}
			return errors.Join(err, networktest.End{Name: "eth0", Address: claimed + length}.Up())
		})
		if !check(t, w.machine, claimed, net.JoinHostPort(peer, "80")) || !check(t, w.db, peer, net.JoinHostPort(claimed, "80")) {
			t.Errorf("the machine's use of %s: want allowed = %t", claimed, free)
		}
	}
}
