package publish

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// Firewalls always admit the gateway.
func TestNoClientAppearsAsTheGateway(t *testing.T) {
	server, bridge := networktest.NewHost(t), layout.Network{Number: 1}.Bridge()
	networktest.Connect(server, networktest.End{Name: bridge, Address: "10.7.0.1/24"}, networktest.NewHost(t), networktest.End{Name: "eth0"})
	server.Do(networktest.End{Name: bridge, Address: "10.8.0.1/24"}.Up) // Another network's gateway.
	server.Do(networktest.End{Name: "lo", Address: "192.0.2.1/32"}.Up)
	for client, want := range map[string]string{
		"10.8.0.1": "192.0.0.8:0", "192.0.2.1": "192.0.2.1:0",
		"192.0.2.9": "192.0.2.9:0", "10.7.0.3": "192.0.0.8:0", "10.7.0.1": "192.0.0.8:0", "127.0.0.1": "192.0.0.8:0", "2001:db8::9": "192.0.0.8:0",
	} {
		server.Do(func() error {
			if got := (Host{}).DialerFrom(netip.MustParseAddr(client), "10.7.0.2:80", false).LocalAddr; fmt.Sprint(got) != want {
				t.Errorf("client %s appears as %v, want %s", client, got, want)
			}
			return nil
		})
	}
}

func TestTransparentConnectionsLeaveTheHostItsPorts(t *testing.T) {
	networktest.NewHost(t).Do(func() error {
		if err := os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte("40000 40001"), 0); err != nil {
			return err
		}
		guest, errGuest := net.Listen("tcp", "127.0.0.1:80")
		voter, errVoter := net.Listen("tcp", "127.0.0.1:2379")
		if err := errors.Join(errGuest, errVoter); err != nil {
			return err
		}
		defer guest.Close()
		defer voter.Close()
		transparent := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, Control: makeTransparent}
		for _, to := range []struct {
			*net.Dialer
			net.Listener
		}{{transparent, guest}, {transparent, guest}, {&net.Dialer{}, voter}} {
			conn, err := to.Dial("tcp", to.Addr().String())
			if err != nil {
				return err
			}
			defer conn.Close()
		}
		return nil
	})
}
