package confined

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	confinedv1 "github.com/argon-cluster/argon/api/argon/confined/v1"
)

// maxLeaseTTL is the longest lease that a cluster can be configured with.
const maxLeaseTTL = time.Minute

// These constants limit the number of live leases that one server can have at one voter. They do so
// by limiting lease grants and renewal streams, because a lease that no stream renews expires
// within maxLeaseTTL. A server normally has one lease and one stream. The limits leave room for
// retries, and for streams on dead connections that the voter has not detected yet.
const (
	grantRate         = 2 // per second
	grantBurst        = 64
	maxRenewalStreams = 128
)

// grantLease creates an etcd lease and attaches the caller's lease record to it. The voter does
// both steps, so no other key can be attached to the lease.
func (c call) grantLease(ctx context.Context, req *confinedv1.GrantLeaseRequest) (*confinedv1.GrantLeaseResponse, error) {
	l := req.GetLease()
	ttl := l.GetTtl().AsDuration()
	switch {
	case l.GetServerId() != c.caller:
		return nil, denied("take the lease of server %.64q", l.GetServerId())
	case ttl < time.Second || ttl > maxLeaseTTL:
		return nil, denied("take a lease of %v (want 1s to %v)", ttl, maxLeaseTTL)
	}
	if err := checkReport(l, minWrite); err != nil {
		return nil, err
	}
	if !c.grants.Allow() {
		return nil, status.Errorf(codes.Unavailable, "server %s has exceeded its rate of %d new leases per second", c.caller, grantRate)
	}
	if err := c.spend(ctx, req, minWrite); err != nil {
		return nil, err
	}
	granted, err := c.Leases.LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
	if err != nil {
		return nil, fmt.Errorf("grant a lease to server %s: %w", c.caller, err)
	}
	return &confinedv1.GrantLeaseResponse{LeaseId: granted.GetID()},
		c.Store.PutLease(ctx, clientv3.LeaseID(granted.GetID()), granted.GetHeader().GetRevision(), l)
}

// renewLease hands the stream to etcd's own keep-alive handler.
func (g *Gateway) renewLease(_ any, stream grpc.ServerStream) error {
	c, err := g.begin(stream.Context())
	if err != nil {
		return err
	}
	select {
	case c.renewals <- struct{}{}:
		defer func() { <-c.renewals }()
	default:
		return status.Errorf(codes.Unavailable, "server %s has too many lease renewal streams (limit: %d)", c.caller, maxRenewalStreams)
	}
	return c.Leases.LeaseKeepAlive(&renewalServer{ServerStream: stream, gateway: g})
}

// renewalServer forwards lease renewals to etcd, but only for the calling server's own lease. It
// checks that for every renewal, because a stalled voter may execute an earlier GrantLease at any time.
// The server would then be renewing a lease that no longer holds its record.
type renewalServer struct {
	grpc.ServerStream
	gateway *Gateway
}

func (r *renewalServer) Recv() (*etcdserverpb.LeaseKeepAliveRequest, error) {
	req := &confinedv1.RenewLeaseRequest{}
	if err := r.RecvMsg(req); err != nil {
		return nil, err
	}
	if err := r.checkOwner(clientv3.LeaseID(req.GetLeaseId())); err != nil {
		return nil, err
	}
	return &etcdserverpb.LeaseKeepAliveRequest{ID: req.GetLeaseId()}, nil
}

func (r *renewalServer) Send(res *etcdserverpb.LeaseKeepAliveResponse) error {
	return r.SendMsg(&confinedv1.RenewLeaseResponse{TtlSeconds: res.GetTTL()})
}

// checkOwner returns an error unless the given etcd lease belongs to the calling server, meaning
// that the server's lease record is attached to it. checkOwner first reads from the local etcd
// member. That read needs no quorum, but it can miss a lease that was just granted.
func (r *renewalServer) checkOwner(id clientv3.LeaseID) error {
	c, err := r.gateway.begin(r.Context())
	if err != nil {
		return err
	}
	owned, err := c.Store.LeaseID(r.Context(), c.caller, clientv3.WithSerializable())
	if err == nil && owned != id {
		owned, err = c.Store.LeaseID(r.Context(), c.caller)
	}
	if err != nil {
		return toStatus(err)
	}
	if owned != id {
		return rpctypes.ErrGRPCLeaseNotFound
	}
	return nil
}
