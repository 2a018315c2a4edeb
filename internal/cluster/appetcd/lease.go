package appetcd

import (
	"bytes"
	"context"
	"errors"
	"math"
	"math/rand/v2"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// leaseServer implements etcd's Lease service for one partition of an app's keys (see Space). All
// partitions of an app share the same leases.
type leaseServer struct {
	etcdserverpb.UnimplementedLeaseServer
	*Space
	upstream etcdserverpb.LeaseClient
}

func (l *leaseServer) LeaseGrant(ctx context.Context, r *etcdserverpb.LeaseGrantRequest) (*etcdserverpb.LeaseGrantResponse, error) {
	chosen := r.ID != 0
	if r.ID < 0 || r.ID >= 1<<leaseBits {
		return nil, status.Errorf(codes.InvalidArgument,
			"invalid lease ID %d: use an ID below %d, or 0 to have one assigned", r.ID, int64(1)<<leaseBits)
	}
	for {
		id := r.ID
		if !chosen {
			id = rand.Int64N(1<<leaseBits-1) + 1
		}
		if err := l.reserve(ctx, id); err != nil {
			return nil, err
		}
		res, err := l.upstream.LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{TTL: r.TTL, ID: l.leaseBase | id})
		if !chosen && errors.Is(rpctypes.Error(err), rpctypes.ErrLeaseExist) {
			continue
		}
		if err == nil {
			res.ID = id
		}
		return res, err
	}
}

// reserve counts a new etcd lease against the container's limit on leases.
func (l *leaseServer) reserve(ctx context.Context, id int64) error {
	if l.essential {
		return nil
	}
	return l.budget.reserveLease(id, func() ([]*etcdserverpb.LeaseStatus, error) {
		res, err := l.LeaseLeases(ctx, nil)
		return res.GetLeases(), err
	})
}

func (l *leaseServer) LeaseRevoke(ctx context.Context, r *etcdserverpb.LeaseRevokeRequest) (*etcdserverpb.LeaseRevokeResponse, error) {
	id, err := l.translateExisting(r.ID)
	if err != nil {
		return nil, err
	}
	if !l.essential {
		release, err := l.budget.awaitSlot(ctx, true)
		if err != nil {
			return nil, err
		}
		defer release()
	}
	return l.upstream.LeaseRevoke(ctx, &etcdserverpb.LeaseRevokeRequest{ID: id})
}

// translateExisting converts an app's lease ID to the corresponding ID in the shared etcd. The
// lease is expected to exist already.
func (l *leaseServer) translateExisting(id int64) (int64, error) {
	if id == 0 {
		return 0, rpctypes.ErrGRPCLeaseNotFound
	}
	return l.lease(id)
}

func (l *leaseServer) LeaseKeepAlive(
	stream grpc.BidiStreamingServer[etcdserverpb.LeaseKeepAliveRequest, etcdserverpb.LeaseKeepAliveResponse],
) error {
	if !l.essential {
		if !l.budget.keepAliveStreams.TryAdd(1, maxKeepAliveStreams) {
			return errKeepAliveStreams
		}
		defer l.budget.keepAliveStreams.Add(-1)
	}
	ctx, cancel := requireLeader(stream.Context())
	defer cancel()
	outside, err := l.upstream.LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	return relay(stream, outside, func(r *etcdserverpb.LeaseKeepAliveRequest) error {
		id, err := l.translateExisting(r.ID)
		if err != nil {
			id = l.leaseBase // This ID is never granted, so etcd reports it as expired and the stream stays open.
		}
		r.ID = id
		return nil
	}, func(r *etcdserverpb.LeaseKeepAliveResponse) { r.ID = localLeaseID(r.ID) })
}

func (l *leaseServer) LeaseTimeToLive(
	ctx context.Context, r *etcdserverpb.LeaseTimeToLiveRequest,
) (*etcdserverpb.LeaseTimeToLiveResponse, error) {
	id, err := l.translateExisting(r.ID)
	if err != nil {
		return nil, err
	}
	release, err := l.budget.acquire(ctx, !r.Keys)
	if err != nil {
		return nil, err
	}
	defer release()
	res, err := l.upstream.LeaseTimeToLive(ctx, &etcdserverpb.LeaseTimeToLiveRequest{ID: id, Keys: r.Keys})
	if err != nil {
		return nil, err
	}
	res.ID = r.ID
	keys := res.Keys
	res.Keys = nil
	for _, key := range keys {
		if inside, ok := bytes.CutPrefix(key, l.prefix); ok {
			res.Keys = append(res.Keys, inside)
		}
	}
	return res, nil
}

func (l *leaseServer) LeaseLeases(ctx context.Context, _ *etcdserverpb.LeaseLeasesRequest) (*etcdserverpb.LeaseLeasesResponse, error) {
	release, err := l.budget.acquire(ctx, false)
	if err != nil {
		return nil, err
	}
	defer release()
	// etcd's response contains the leases of all apps. Remove the message size limit, so that the
	// call cannot fail because other apps have many leases.
	res, err := l.upstream.LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return nil, err
	}
	all := res.Leases
	res.Leases = nil
	for _, one := range all {
		if one.ID&^(1<<leaseBits-1) == l.leaseBase {
			res.Leases = append(res.Leases, &etcdserverpb.LeaseStatus{ID: localLeaseID(one.ID)})
		}
	}
	return res, nil
}
