package appetcd

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// These constants limit one container's use of the app etcd (docs/decisions/0069).
const (
	// MaxWatches limits a container's watches, summed over all its watch streams. MaxWatchStreams
	// limits the number of those streams.
	MaxWatches, MaxWatchStreams = 1024, 32
	// MaxLeases limits the number of unexpired etcd leases that were created by one container.
	MaxLeases = 1024
	// MaxBacklogBytes is the maximum size of the responses that are buffered until the container
	// reads them.
	MaxBacklogBytes = 32 << 20

	maxKeepAliveStreams = 64
	maxWatchKeyBytes    = 4096
	// maxAppLeases limits the live leases of an app, including those granted by containers that
	// have since exited.
	maxAppLeases = 32768
	// smallCalls and largeCalls limit a container's concurrent etcd calls. smallCalls applies to
	// calls that load little data (see footprint.small), and largeCalls applies to all other calls.
	// A call that would exceed its limit waits.
	smallCalls, largeCalls = 16, 2
	// abandonedCallTime is how long a call still counts after it was canceled, because etcd carries it out anyway.
	abandonedCallTime = time.Second
)

var (
	errBacklog          = exhausted("the container has more than %d MiB of unread responses", MaxBacklogBytes>>20)
	errTooManyLeases    = exhausted("too many leases (limit: %d per container, %d per app)", MaxLeases, maxAppLeases)
	errTooManyWatches   = exhausted("too many watches (limit: %d per container)", MaxWatches)
	errWatchKeyTooLong  = exhausted("watch key is longer than %d bytes", maxWatchKeyBytes)
	errWatchStreams     = exhausted("too many watch streams (limit: %d per container)", MaxWatchStreams)
	errKeepAliveStreams = exhausted("too many lease keep-alive streams (limit: %d per container)", maxKeepAliveStreams)
)

func exhausted(format string, args ...any) error {
	return status.Errorf(codes.ResourceExhausted, format, args...)
}

// Gauge counts a limited resource. The zero value is ready, and safe for concurrent use.
type Gauge struct{ atomic.Int64 }

// TryAdd adds n unless the result would exceed limit, and reports whether it did.
func (g *Gauge) TryAdd(n, limit int64) bool {
	for {
		old := g.Load()
		if old+n > limit {
			return false
		}
		if g.CompareAndSwap(old, old+n) {
			return true
		}
	}
}

// budget tracks the resources that one container uses, both in the app etcd and in the proxy
// through which the container reaches that etcd.
type budget struct {
	backlog                                 Gauge
	watches, watchStreams, keepAliveStreams Gauge
	watched                                 rangeSet
	// small and large are semaphores that limit the container's concurrent etcd calls. The first is
	// for calls that load little data, and the second is for all other calls.
	small, large chan struct{}

	leaseMu sync.Mutex
	// leases holds the IDs of the etcd leases that the container has created and that might not
	// have expired yet.
	leases map[int64]bool
	// grantsLeft is the number of further etcd leases that may be granted before the existing
	// leases must be counted again.
	grantsLeft int
}

func newBudget() *budget {
	return &budget{small: make(chan struct{}, smallCalls), large: make(chan struct{}, largeCalls)}
}

// acquire is like awaitSlot, but fails while the container has too many unread responses.
func (b *budget) acquire(ctx context.Context, small bool) (release func(), err error) {
	if release, err = b.awaitSlot(ctx, small); err == nil && b.backlog.Load() > MaxBacklogBytes {
		release()
		return nil, errBacklog
	}
	return release, err
}

// awaitSlot waits until the container may make another call to etcd.
func (b *budget) awaitSlot(ctx context.Context, small bool) (release func(), err error) {
	slots := b.large
	if small {
		slots = b.small
	}
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return func() {
		if ctx.Err() != nil {
			time.AfterFunc(abandonedCallTime, func() { <-slots })
			return
		}
		<-slots
	}, nil
}

// limitedKV is an etcd KV client whose unary calls count against a container's resource limits.
type limitedKV struct {
	etcdserverpb.KVClient
	budget *budget
}

func limited[Q, A any](
	ctx context.Context, b *budget, call func(context.Context, Q, ...grpc.CallOption) (*A, error), request Q, options []grpc.CallOption,
) (*A, error) {
	release, err := b.acquire(ctx, footprintOf(request).small())
	if err != nil {
		return nil, err
	}
	defer release()
	return call(ctx, request, options...)
}

func (l limitedKV) Range(ctx context.Context, r *etcdserverpb.RangeRequest, o ...grpc.CallOption) (*etcdserverpb.RangeResponse, error) {
	return limited(ctx, l.budget, l.KVClient.Range, r, o)
}

func (l limitedKV) DeleteRange(
	ctx context.Context, r *etcdserverpb.DeleteRangeRequest, o ...grpc.CallOption,
) (*etcdserverpb.DeleteRangeResponse, error) {
	return limited(ctx, l.budget, l.KVClient.DeleteRange, r, o)
}

func (l limitedKV) Txn(ctx context.Context, r *etcdserverpb.TxnRequest, o ...grpc.CallOption) (*etcdserverpb.TxnResponse, error) {
	return limited(ctx, l.budget, l.KVClient.Txn, r, o)
}

// reserveLease counts a new etcd lease against the container's limit, before the lease is granted.
// The "list" function returns the app's unexpired leases.
func (b *budget) reserveLease(id int64, list func() ([]*etcdserverpb.LeaseStatus, error)) error {
	b.leaseMu.Lock()
	defer b.leaseMu.Unlock()
	if b.grantsLeft <= 0 {
		live, err := list()
		if err != nil {
			return err
		}
		own := map[int64]bool{}
		for _, l := range live {
			if b.leases[l.GetID()] {
				own[l.GetID()] = true
			}
		}
		b.leases, b.grantsLeft = own, min(MaxLeases-len(own), maxAppLeases-len(live))
	}
	if b.grantsLeft <= 0 {
		return errTooManyLeases
	}
	b.grantsLeft--
	b.leases[id] = true
	return nil
}
