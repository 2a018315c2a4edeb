package daemon

import (
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/rpc/backend"
)

// Introduce implements rpc.Local.
func (s *server) Introduce(who ops.Caller, req *argonv1.IntroduceRequest) (*argonv1.IntroduceResponse, error) {
	if who.Kind != ops.Server {
		return nil, fmt.Errorf("caller %s is not a server", who.ID)
	}
	return s.member.Discovery.Introduce(pki.Identity{Kind: pki.KindServer, ID: who.ID, Serial: who.Serial, Confined: who.ConfinedCert}, req)
}

// Meet implements rpc.Local.
func (s *server) Meet(ctx context.Context, addresses []string) ([]*argonv1.ServerEndpoint, error) {
	met, err := s.member.Discovery.Meet(ctx, addresses)
	return met, backend.WithRemedies(err)
}

// Readdress implements rpc.Local. It restarts the daemon, which then serves at the new address and
// announces it to the cluster.
func (s *server) Readdress(ctx context.Context, address string) error {
	switch {
	case address == s.Address:
		return nil
	case s.explicitAddress != "":
		return fmt.Errorf("this server was started with --address %s, which takes precedence; restart it with --address %s or without the flag", s.explicitAddress, address)
	}
	// Verify that the new address is usable before changing anything.
	ports, err := s.listenAt(ctx, address)
	if err != nil {
		return err
	}
	ports.close()
	if err := s.member.Readdress(address); err != nil {
		return err
	}
	s.Log.Info("restarting daemon to change its address", "address", address)
	s.restart() // In-flight calls, including this one, are allowed to finish.
	return nil
}

// SetDataAddress implements rpc.Local. It restarts the daemon, which makes all peers reconnect.
func (s *server) SetDataAddress(ctx context.Context, address string) error {
	if err := dataport.CheckAddress(ctx, address, s.Address); err != nil {
		return err
	}
	_, err := s.member.Store().Servers.Update(ctx, s.member.ID(), func(r *argonv1.Server) error {
		r.DataAddress = address
		return nil
	})
	if err != nil {
		return fmt.Errorf("update server record: %w", err)
	}
	s.Log.Info("restarting daemon to change its data address", "address", address)
	s.restart() // In-flight calls, including this one, are allowed to finish.
	return nil
}
