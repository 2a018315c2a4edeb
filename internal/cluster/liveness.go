package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

// LateServers returns the IDs of the servers whose leases have less than the given time left. ok is
// false unless this server is the etcd leader.
func (m *Member) LateServers(ctx context.Context, left time.Duration) (serverIDs []string, ok bool) {
	return lease.Late(ctx, &m.catalogEtcd, left)
}

// Probe returns nil if a server completes a TLS handshake on its API port, at either of its
// addresses. A TCP connection would prove nothing, because the kernel also accepts connections for
// a stopped process.
func (m *Member) Probe(ctx context.Context, s *argonv1.Server) error {
	tcp, err := m.Paths.Dial(ctx, multipath.HostPort(s.GetAddress(), s.GetApiPort()),
		multipath.HostPort(s.GetDataAddress(), s.GetApiPort()))
	if err != nil {
		return fmt.Errorf("probe server %s: %w", s.GetMeta().GetName(), err)
	}
	conn := tls.Client(tcp, m.ClientTLS(s.GetMeta().GetId(), "h2"))
	defer func() { _ = conn.Close() }() // No data is sent.
	if err := conn.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("probe server %s: %w", s.GetMeta().GetName(), err)
	}
	return nil
}
