package firewall

import (
	"net"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestAdmitDropsIPv6Fragments(t *testing.T) {
	server, client := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: "eth0", Address: "fd00::1/64"},
		client, networktest.End{Name: "eth0", Address: "fd00::2/64"})
	var receiver net.PacketConn
	var sender net.Conn
	server.Do(func() error { return Admit(nil) })
	server.Do(func() (err error) { receiver, err = net.ListenPacket("udp", "[fd00::1]:9"); return err })
	defer receiver.Close()
	client.Do(func() (err error) { sender, err = net.Dial("udp", "[fd00::1]:9"); return err })
	defer sender.Close()
	buffer := make([]byte, 4000)
	_ = receiver.SetReadDeadline(time.Now().Add(time.Minute))
	for range 2 { // The first round resolves the address.
		for _, size := range []int{len(buffer), 1} {
			if _, err := sender.Write(buffer[:size]); err != nil {
				t.Fatal(err)
			}
		}
		if n, _, err := receiver.ReadFrom(buffer); n != 1 {
			t.Fatalf("received %d bytes: %v", n, err)
		}
	}
}

func TestOnlyNFS(t *testing.T) {
	server, peer := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: "eth0", Address: "10.7.0.1/24"},
		peer, networktest.End{Name: "eth0", Address: "10.7.0.2/24"})
	server.Do(OnlyNFS)
	for _, tc := range []struct {
		from, to *networktest.Host
		address  string
		connects bool
	}{
		{peer, server, "10.7.0.1:2049", true},
		{server, server, "127.0.0.1:2048", true},
		{peer, server, "10.7.0.1:40000", false},
		{server, peer, "10.7.0.2:3300", false},
	} {
		var ln net.Listener
		tc.to.Do(func() (err error) { ln, err = net.Listen("tcp", tc.address); return err })
		timeout := map[bool]time.Duration{true: time.Minute, false: 300 * time.Millisecond}[tc.connects]
		err := tc.from.Try(func() error {
			conn, err := net.DialTimeout("tcp", tc.address, timeout)
			if err != nil {
				return err
			}
			return conn.Close()
		})
		if (err == nil) != tc.connects {
			t.Errorf("connect to %s: %v", tc.address, err)
		}
		_ = ln.Close()
	}
}
