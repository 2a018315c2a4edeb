package access

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// This file denies a removed server all access to a voter's etcds, regardless of its certificate
// and including streams that are already open. The rejection is how the server learns that it was
// removed (docs/decisions/0053).

// RevokedSerial replaces the certificate serial number in the record of a server that is being removed
// by force. The server is then refused everywhere, as if it had no record.
const RevokedSerial = "revoked"

// membersOnly returns the interceptors that reject removed servers. The argument is the ID of the
// server that runs this etcd. That server is always allowed, because it has the data files anyway,
// and because checking it against newer records would make it call its own etcd recursively.
func (c *Policy) membersOnly(self string) []grpc.ServerOption {
	unary := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if who, _ := caller(ctx); who != self {
			if err := c.CheckMember(ctx, who); err != nil {
				return nil, err
			}
		}
		return handler(ctx, req)
	}
	stream := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		who, _ := caller(ss.Context())
		if who == self {
			return handler(srv, ss)
		}
		ctx, end := context.WithCancel(ss.Context())
		defer end()
		renewals := info.FullMethod == etcdserverpb.Lease_LeaseKeepAlive_FullMethodName || info.FullMethod == confined.RenewLeaseMethod
		return handler(srv, memberStream{etcd.StreamWithContext(ctx, ss), end, c, who, renewals})
	}
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(unary), grpc.ChainStreamInterceptor(stream)}
}

// CheckMember rejects a server that is absent from the latest records. It brings the view up to
// date first, so a server that has just joined is accepted.
func (c *Policy) CheckMember(ctx context.Context, serverID string) error {
	if c.Knows(ctx, serverID) {
		return nil
	}
	if err := c.catchUp(ctx); err != nil || c.Knows(ctx, serverID) {
		return err
	}
	return etcd.ErrRemovedServer
}

// Knows reports whether a server is in this voter's records. A removed server that is still a
// member of the catalog's etcd also counts, because it may have to hand its duties over to the
// voter that replaces it.
func (c *Policy) Knows(ctx context.Context, serverID string) bool {
	st := c.State()
	if st != nil && st.Servers.Has(serverID) {
		return st.Servers.Get(serverID).GetCertificateSerial() != RevokedSerial
	}
	e := c.etcd.Load()
	if e == nil || serverID == "" {
		return false
	}
	server := e.Embedded.Server
	if c.isEtcdMember(serverID) {
		return true
	}
	if st != nil || chans.IsClosed(server.StoppingNotify()) { // etcd panics if it is read after it has stopped.
		return false
	}
	// A voter that has just started has no view yet, but must already serve other servers, so read
	// the record from the local etcd store.
	res, err := server.KV().Range(ctx, catalog.ServerKey(serverID), nil, mvcc.RangeOptions{Limit: 1})
	return err == nil && len(res.KVs) > 0
}

// isEtcdMember reports whether a server is a member of the catalog etcd, according to this voter.
func (c *Policy) isEtcdMember(serverID string) bool {
	return c.etcd.Load().HasMember(serverID)
}

// memberStream is a stream that fails on the first message after the calling server is removed.
type memberStream struct {
	grpc.ServerStream
	cancel      context.CancelFunc
	confinement *Policy
	serverID    string
	renewals    bool
}

// RecvMsg implements grpc.ServerStream.
func (s memberStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	err := s.confinement.CheckMember(s.Context(), s.serverID)
	if s.renewals && errors.Is(err, etcd.ErrRemovedServer) {
		return rpctypes.ErrGRPCLeaseNotFound // The server then requests a new lease and gets the real reason.
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (s memberStream) SendMsg(m any) error {
	if err := s.confinement.CheckMember(s.Context(), s.serverID); err != nil {
		s.cancel() // Otherwise etcd keeps a watch open that it cannot send on.
		return err
	}
	return s.ServerStream.SendMsg(m)
}
