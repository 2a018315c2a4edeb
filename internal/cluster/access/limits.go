package access

import (
	"crypto/tls"
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
)

// These limits apply to each confined server, separately for the catalog's etcd and the app etcd,
// at their client ports (docs/decisions/0066). A server normally has one connection, and a few
// streams for each container that uses the app etcd.
const (
	MaxEtcdConnections = 64
	maxEtcdRequests    = 16384
	maxEtcdBytes       = 256 << 20
)

// limits returns the gRPC server options that enforce the limits on confined servers at an etcd's
// client port. The options replace etcd's own TLS credentials with equivalent ones.
func (c *Policy) limits(info transport.TLSInfo) ([]grpc.ServerOption, error) {
	info.MinVersion = tls.VersionTLS13
	config, err := info.ServerConfig()
	if err != nil {
		return nil, fmt.Errorf("load the certificates of etcd's client port: %w", err)
	}
	port := &peerlimit.GRPC{
		Limits: c.PortLimits,
		Peer: func(state tls.ConnectionState) (string, func() bool) {
			id, confinedCert := peerServer(state)
			return id, func() bool { return c.limited(id, confinedCert) }
		},
		Priority: keepsLease,
		Pending:  c.Pending,
	}
	return append(port.ServerOptions(config), protolimit.Default.GRPCOption()), nil
}

// limited reports whether a server is confined or has been removed.
func (c *Policy) limited(serverID string, confinedCert bool) bool {
	if st := c.State(); st != nil && !st.Servers.Has(serverID) {
		return true
	}
	return c.confines(serverID, confinedCert)
}

// keepsLease reports whether a method obtains or renews a lease.
func keepsLease(method string) bool {
	return method == confined.RenewLeaseMethod || method == confined.MethodPrefix+"GrantLease" ||
		method == etcdserverpb.Lease_LeaseKeepAlive_FullMethodName
}
