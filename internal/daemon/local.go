package daemon

import (
	"context"
	"fmt"
	"net/http"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/rpc/backend"
)

// This file connects the API to the server's components.

// Version implements rpc.Local.
func (s *server) Version() string { return s.Options.Version }

// LogDir implements rpc.Local.
func (s *server) LogDir() string { return LogDir(s.paths.dir) }

// Metrics implements rpc.Local.
func (s *server) Metrics() http.Handler { return s.metrics }

// Env implements rpc.Local.
func (s *server) Env() *resource.Env {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts
}

// Peers implements rpc.Local.
func (s *server) Peers() rpc.Peers {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peers
}

const waitingForQuorum = "waiting for quorum; start the other voters"

// Condition implements rpc.Local.
func (s *server) Condition() (state argonv1.ClusterState, detail string) {
	switch {
	case !chans.IsClosed(s.enrollment.Configured()):
		return argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED, ""
	case !chans.IsClosed(s.ready):
		return argonv1.ClusterState_CLUSTER_STATE_STARTING, "this server is " + waitingForQuorum
	}
	return argonv1.ClusterState_CLUSTER_STATE_READY, ""
}

// Init implements rpc.Local.
func (s *server) Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	return s.enrollment.Init(ctx, req)
}

// Join implements rpc.Local.
func (s *server) Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	res, err := s.enrollment.Join(ctx, req)
	return res, backend.WithRemedies(err)
}

// Readdress implements rpc.Local.
func (s *server) Readdress(ctx context.Context, address string) error {
	return s.enrollment.Readdress(ctx, address)
}

// SetDataAddress implements rpc.Local.
func (s *server) SetDataAddress(ctx context.Context, address string) error {
	return s.enrollment.SetDataAddress(ctx, address)
}

// Introduce implements rpc.Local.
func (s *server) Introduce(who resource.Caller, req *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
	if who.Kind != resource.Server {
		return nil, fmt.Errorf("caller %s is not a server", who.ID)
	}
	return s.member.Discovery.Introduce(pki.Identity{Kind: pki.KindServer, ID: who.ID, Serial: who.Serial, Confined: who.ConfinedCert}, req)
}

// Meet implements rpc.Local.
func (s *server) Meet(ctx context.Context, addresses []string) ([]*argonv1.ServerEndpoint, error) {
	met, err := s.member.Discovery.Meet(ctx, addresses)
	return met, backend.WithRemedies(err)
}
