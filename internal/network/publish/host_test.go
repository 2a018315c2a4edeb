package publish

import (
	"errors"
	"net"
	"os"
	"testing"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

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
