package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/lease"
)

// LateServers returns the IDs of the servers whose leases have less than the given time left. ok is
// false unless this server is the etcd leader.
func (m *Member) LateServers(ctx context.Context, left time.Duration) (serverIDs []string, ok bool) {
	return lease.Late(ctx, &m.catalogEtcd, left)
}

// Probe returns nil if a server completes a TLS handshake on its API port. A TCP connection would
// prove nothing, because the kernel also accepts connections for a stopped process.
func (m *Member) Probe(ctx context.Context, s *argonv1.Server) error {
	dialer := tls.Dialer{Config: m.ClientTLS(s.GetMeta().GetId(), "h2")}
	conn, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(s.GetAddress(), strconv.Itoa(int(s.GetApiPort()))))
	if err != nil {
		return fmt.Errorf("probe server %s: %w", s.GetMeta().GetName(), err)
	}
	_ = conn.Close() // No data was sent.
	return nil
}
