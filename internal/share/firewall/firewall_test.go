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
