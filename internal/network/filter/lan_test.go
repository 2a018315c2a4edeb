package filter

import (
	"net"
	"testing"
	"time"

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
