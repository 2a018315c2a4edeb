package app

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file decides which servers may relay the messages of which NATS accounts
// (docs/decisions/0069).

// revalidatePause is the minimum interval between two checks of the NATS routes.
const revalidatePause = time.Second

func (s *Services) newMesh(o Options) *bus.Mesh {
	return bus.NewMesh(bus.MeshOptions{
		ServerID: o.ServerID, ClusterID: o.ClusterID, Address: o.Address, TLS: o.PeerTLS, AppEtcd: o.Etcd, Log: o.Log,
		AllowPeer: func(state tls.ConnectionState) error { return allowRoute(s.o.View.State(), state) },
		Confined:  s.isConfined,
		Pending:   o.Pending,
		DialVoter: func(ctx context.Context) (conn net.Conn, err error) {
			err = peer.TryVoters(s.o.View.State(), func(voter *argonv1.Server) error {
				tunnel, err := s.o.Peers.DialData(ctx, voter.GetMeta().GetId(), bus.ALPN)
				if err == nil {
					conn = tunnel
				}
				return err
			})
			return conn, err
		},
	})
}

// isConfined reports whether this server's catalog record or its certificate marks the server as
// confined. The record and the certificate disagree briefly after the server's roles change.
func (s *Services) isConfined() bool {
	return s.o.HasConfinedCertificate() || record.Confined(s.o.View.State().Servers.Get(s.o.ServerID))
}

// allowRoute rejects a removed or confined server as a peer of the NATS mesh.
func allowRoute(st *catalog.State, state tls.ConnectionState) error {
	id, err := dataport.AllowServer(st, state)
	if err == nil && record.Confined(st.Servers.Get(id)) {
		return fmt.Errorf("server %s is a non-voting server and may not join the NATS mesh", id)
	}
	return err
}

// Run closes NATS routes when a server is removed or becomes confined.
func (s *Services) Run(ctx context.Context) error {
	for {
		changed := s.o.View.ChangedAmong(catalog.KindServer)
		if err := s.messages.Revalidate(); err != nil {
			s.o.Log.Warn("stopped the nats-server; its clients will reconnect", "err", err)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
		if err := backoff.Sleep(ctx, revalidatePause); err != nil {
			return err
		}
	}
}

// ServeTunnel serves a NATS connection that a confined server tunnels for a container.
func (s *Services) ServeTunnel(ctx context.Context, conn net.Conn, serverID string) error {
	return s.messages.ServeTunnel(ctx, conn, func(ctx context.Context, instanceID string) (string, <-chan struct{}) {
		changed := s.o.View.ChangedAmong(catalog.KindMachine)
		account := appplan.AccountOn(s.o.View.State(), instanceID, serverID)
		if account == "" && s.o.View.Sync(ctx) == nil { // the assignment may be newer than the view
			account = appplan.AccountOn(s.o.View.State(), instanceID, serverID)
		}
		return account, changed
	})
}
