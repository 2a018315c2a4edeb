package filter

import (
	"bytes"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestFlood checks that a machine's ARP flood is rate-limited, without affecting its neighbours or
// its other traffic.
func TestFlood(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	conn := map[string]*packet.Conn{}
	for name, host := range map[string]func(func() error){"from": w.machine.Do, "to": w.db.Do} {
		host(func() error {
			nic, err := net.InterfaceByName("eth0")
			if err == nil {
				conn[name], err = packet.Listen(nic, packet.Raw, unix.ETH_P_ARP, nil)
			}
			return err
		})
		defer conn[name].Close()
	}
	everybody := net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	me, _ := net.ParseMAC(mac)
	who := bytes.Join([][]byte{everybody, me, {8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, me, {10, 7, 0, 2}, make([]byte, 6), {10, 7, 0, 99}}, nil)
	var heard atomic.Int64
	go func() {
		frame := make([]byte, 1500)
		for {
			if _, _, err := conn["to"].ReadFrom(frame); err != nil {
				return
			}
			if bytes.Equal(frame[6:12], me) {
				heard.Add(1)
			}
		}
	}()
	const all = 20 * arpBurst
	began := time.Now()
	for range all {
		if _, err := conn["from"].WriteTo(who, &packet.Addr{HardwareAddr: everybody}); err != nil {
			t.Fatal(err)
		}
	}
	allowed := arpBurst + int64(time.Since(began).Seconds()+1)*arpPerSecond
	time.Sleep(blockedTimeout)
	if n := heard.Load(); n == 0 || n > allowed {
		t.Errorf("sent %d ARP requests, %d were delivered, want at most %d", all, n, allowed)
	}
	if !reaches(t, w.machine, webAddress, listenAt(t, w)) {
		t.Error("the machine cannot connect after an ARP flood")
	}
}

// listenAt starts a listener on the other machine and returns its address.
func listenAt(t *testing.T, w *testbed) string {
	listen(t, w.db, "10.7.0.3:7")
	return "10.7.0.3:7"
}

func TestGatewayServicesAreRateLimited(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	for _, tc := range []struct {
		address          string
		perSecond, burst int
	}{
		{"10.7.0.1:53", dnsPerSecond, dnsBurst},
		{"10.7.0.1:67", dhcpPerSecond, dhcpBurst},
	} {
		var service net.PacketConn
		w.server.Do(func() (err error) {
			service, err = net.ListenPacket("udp4", tc.address)
			return err
		})
		defer service.Close()
		raw, err := service.(*net.UDPConn).SyscallConn()
		if err == nil {
			_ = raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32<<20) })
		}
		if err != nil {
			t.Fatal(err)
		}
		send := func(from *networktest.Host, payload byte, count int) {
			from.Do(func() error {
				conn, err := net.Dial("udp4", tc.address)
				if err != nil {
					return err
				}
				for i := 0; i < count && err == nil; i++ {
					_, err = conn.Write([]byte{payload})
				}
				return errors.Join(err, conn.Close())
			})
		}
		const flood, other = 1, 2
		began := time.Now()
		send(w.machine, flood, 10*tc.burst)
		send(w.db, other, 1)
		_ = service.SetReadDeadline(time.Now().Add(30 * time.Second))
		var received [3]int
		for payload := []byte{0}; received[other] == 0; received[payload[0]]++ {
			if _, _, err := service.ReadFrom(payload); err != nil {
				t.Fatalf("%s: read the other workload's packet: %v", tc.address, err)
			}
		}
		if allowed := tc.burst + int(time.Since(began).Seconds()+1)*tc.perSecond; received[flood] > allowed {
			t.Errorf("%s: received %d packets, want at most %d", tc.address, received[flood], allowed)
		}
	}
}
