package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/rpc"
)

// This file decides which servers may carry which NATS accounts (docs/decisions/0069).

// revalidatePause is the least time between two checks of the NATS routes.
const revalidatePause = time.Second

func (s *server) newMesh(m *memberParts, clusterID string, keys func(context.Context) (*clientv3.Client, error)) *bus.Mesh {
	return bus.NewMesh(bus.MeshOptions{
		ServerID: m.serverID, ClusterID: clusterID, Address: s.Address, TLS: s.member.PeerTLS, Keys: keys, Log: s.Log,
		AllowPeer: func(state tls.ConnectionState) error { return allowRoute(m.view.State(), state) },
		Confined:  m.isConfined,
		Pending:   s.member.Pending(),
		DialVoter: func(ctx context.Context) (conn net.Conn, err error) {
			err = m.tryVoters(func(voter *argonv1.Server) error {
				tunnel, err := m.peers.dialData(ctx, voter.GetMeta().GetId(), bus.ALPN)
				if err == nil {
					conn = tunnel
				}
				return err
			})
			return conn, err
		},
	})
}

// isConfined reports whether this server's record or its certificate confines it. The two differ
// for a moment after a change of roles.
func (m *memberParts) isConfined() bool {
	return m.hasConfinedCertificate() || record.Confined(m.view.State().Servers.Get(m.serverID))
}

// tryVoters calls try with each live voter until a call succeeds. It starts with a random voter,
// to spread the load.
func (m *memberParts) tryVoters(try func(*argonv1.Server) error) error {
	st, first := m.view.State(), ""
	if voters := st.Voters(); len(voters) > 0 {
		first = voters[rand.N(len(voters))].GetMeta().GetId()
	}
	err := errors.New("no voter is alive")
	for _, voter := range rpc.VotersFor(st, first) {
		if err = try(voter); err == nil {
			return nil
		}
		err = fmt.Errorf("voter %s: %w", voter.GetMeta().GetName(), err)
	}
	return err
}

// allowRoute rejects a removed or confined server as a peer of the NATS mesh.
func allowRoute(st *catalog.State, state tls.ConnectionState) error {
	id, err := allowServer(st, state)
	if err == nil && record.Confined(st.Servers.Get(id)) {
		return fmt.Errorf("server %s is a non-voting server", id)
	}
	return err
}

// revalidateRoutes closes NATS routes when a server is removed or becomes confined.
func (m *memberParts) revalidateRoutes(ctx context.Context, log *slog.Logger) error {
	for {
		changed := m.view.ChangedAmong(catalog.KindServer)
		if err := m.messages.Revalidate(); err != nil {
			log.Warn("stopped the nats-server; its clients will reconnect", "err", err)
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

// serveMessageTunnel serves a NATS connection that a confined server tunnels for a container.
func (m *memberParts) serveMessageTunnel(ctx context.Context, conn net.Conn, serverID string) error {
	return m.messages.ServeTunnel(ctx, conn, func(ctx context.Context, copyID string) (string, <-chan struct{}) {
		changed := m.view.ChangedAmong(catalog.KindMachine)
		account := apps.AccountOn(m.view.State(), copyID, serverID)
		if account == "" && m.view.Sync(ctx) == nil { // the assignment may be newer than the view
			account = apps.AccountOn(m.view.State(), copyID, serverID)
		}
		return account, changed
	})
}
