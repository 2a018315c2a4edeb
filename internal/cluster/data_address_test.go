package cluster

import (
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// TestEtcdAtDataAddress checks that a voter's etcd follows the data address in its record and
// applies its access policy there, and that another server saves the address for its next start.
func TestEtcdAtDataAddress(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	voter, worker := w.first(), w.server()
	mustSucceed(t, worker.joinWith(voter.token(time.Hour), "s2", argonv1.Role_ROLE_COMPUTE))
	worker.up()
	data := w.prefix + "101"
	set := func(address string) {
		t.Helper()
		_, err := voter.member.Store().Servers.Update(t.Context(), voter.member.ID(), func(s *argonv1.Server) error {
			s.DataAddress = address
			return nil
		})
		mustSucceed(t, err)
		w.until("the addresses are saved and served", func() error {
			saved, _, err := worker.member.dir.Load()
			if err != nil {
				return err
			}
			if got := saved.DataAddresses()[voter.options.Address]; got != address {
				return fmt.Errorf("saved data address %q, want %q", got, address)
			}
			for _, port := range []string{"7442", "7443"} {
				conn, err := net.Dial("tcp", net.JoinHostPort(data, port))
				if err == nil {
					_ = conn.Close()
				}
				if (err == nil) != (address == data) {
					return fmt.Errorf("dial port %s with data address %q: %v", port, address, err)
				}
			}
			return nil
		})
	}
	set(data)
	for s, want := range map[*testServer]error{voter: nil, worker: etcd.ErrConfined} {
		cli, err := etcd.NewClient(s.member.creds, []string{identity.URL(data, 7443)}, nil, nil)
		mustSucceed(t, err)
		if _, err := cli.MemberList(t.Context()); !errors.Is(err, want) {
			t.Errorf("request of %s at the data address: got %v, want %v", s.member.Name(), err, want)
		}
		mustSucceed(t, cli.Close())
	}
	set("")
}
