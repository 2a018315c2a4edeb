package daemon

import (
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// Introduce implements rpc.Local.
func (s *server) Introduce(who ops.Caller, req *argonv1.IntroduceRequest) (*argonv1.IntroduceResponse, error) {
	if who.Kind != ops.Server {
		return nil, fmt.Errorf("%s is no server", who.ID)
	}
	return s.member.Discovery.Introduce(pki.Identity{Kind: pki.KindServer, ID: who.ID, Serial: who.Serial, Confined: who.ConfinedCert}, req)
}

// Meet implements rpc.Local.
func (s *server) Meet(ctx context.Context, addresses []string) ([]*argonv1.ServerEndpoint, error) {
	return s.member.Discovery.Meet(ctx, addresses)
}

// Readdress implements rpc.Local: the next daemon, which follows at once, serves at
// the new address and tells the cluster.
func (s *server) Readdress(ctx context.Context, address string) error {
	switch {
	case address == s.Address:
		return nil
	case s.started != "":
		return fmt.Errorf("this server was started with --address %s, which counts: start it with --address %s, or without", s.started, address)
	}
	// Tried before anything is given up.
	ports, err := s.listenAt(ctx, address)
	if err != nil {
		return err
	}
	ports.close()
	if err := s.member.Readdress(address); err != nil {
		return err
	}
	s.Log.Info("this daemon ends for one at another address", "address", address)
	s.restart() // calls under way, this one too, are let finish
	return nil
}

// SetDataAddress implements rpc.Local: by the restart all others connect anew.
func (s *server) SetDataAddress(ctx context.Context, address string) error {
	if err := dataport.CheckAddress(ctx, address, s.Address); err != nil {
		return err
	}
	_, err := s.member.Store().Servers.Update(ctx, s.member.ID(), func(r *argonv1.Server) error {
		r.DataAddress = address
		return nil
	})
	if err != nil {
		return fmt.Errorf("write this server's record: %w", err)
	}
	s.Log.Info("this daemon ends for one with another data address", "address", address)
	s.restart() // calls under way, this one too, are let finish
	return nil
}
