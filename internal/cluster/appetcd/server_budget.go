package appetcd

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A container's etcd limits are normally enforced by the server that runs the container. A
// compromised server could ignore them. A voter therefore also limits each confined server to the
// sum of its containers' limits (docs/decisions/0069).

const (
	// MaxLeasesAtVoter limits the number of live etcd leases per app. A voter enforces it when a
	// confined server requests a lease. It is higher than maxAppLeases, so containers normally
	// reach maxAppLeases first.
	MaxLeasesAtVoter = 2 * maxAppLeases
	// leaseRecount is how long a count of the live leases is cached.
	leaseRecount = time.Second
)

// errServerWatchStreams means that a server has too many watch streams. It has the code Unavailable
// so that clients retry. The server's limit grows with its number of instances, so a retry can
// succeed once the voter learns of a newly assigned instance.
var errServerWatchStreams = status.Errorf(codes.Unavailable,
	"too many watch streams from one server (limit: %d per container)", MaxWatchStreams)

// ServerBudget counts the watches of one server at one member of the shared etcd. The zero value
// is ready, and safe for concurrent use.
type ServerBudget struct {
	watches, streams Gauge
	// catchUp is the size in bytes of the past events that watches have requested and that have not
	// been sent yet.
	catchUp Gauge
}

// OpenStream counts a new watch stream against the server's limits. The caller must close the
// result. The server's limits are the per-container limits multiplied by its number of containers.
// The "containers" function returns the current value of that number.
func (b *ServerBudget) OpenStream(containers func() int64) (*ServerStream, error) {
	if !b.streams.TryAdd(1, containers()*MaxWatchStreams) {
		return nil, errServerWatchStreams
	}
	count := newWatchCount(&b.watches, func() int64 { return containers() * MaxWatches })
	return &ServerStream{budget: b, containers: containers, count: count}, nil
}

// ServerStream enforces two kinds of limits on one watch stream: the calling server's limits
// (ServerBudget) and the stream's own memory limit (WatchCost). It is safe for concurrent use.
type ServerStream struct {
	budget     *ServerBudget
	containers func() int64
	count      *watchCount
	cost       WatchCost
	// canceled lists the canceled watches that etcd has not forgotten, oldest first. Only Sent uses it.
	canceled []int64
	// early holds the responses that Ordered delays.
	early []*etcdserverpb.WatchResponse

	mu sync.Mutex
	// catchUp is the size in bytes of the past events that this stream has requested and that have
	// not been sent yet. The same bytes are also counted in budget.catchUp.
	catchUp int64
	closed  bool
}

// Request counts a new watch against the server's limits, before etcd sees the create request r. If
// the watch would exceed a limit, Request rewrites r so that etcd refuses it.
func (s *ServerStream) Request(history backend.Backend, r *etcdserverpb.WatchCreateRequest) {
	s.count.request(r, []byte(dataPrefix))
	loaded := int64(s.cost.Request(history, r))
	if loaded == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || !s.budget.catchUp.TryAdd(loaded, s.containers()*MaxBacklogBytes) {
		r.StartRevision = compactedRevision
		return
	}
	s.catchUp += loaded
}

// Response updates the server's usage for the watch response r. A watch that r cancels no longer
// counts against the server's limits, and neither do the past events that r delivers. Response then
// calls WatchCost.Response.
func (s *ServerStream) Response(ctx context.Context, store mvcc.ReadView, r *etcdserverpb.WatchResponse) error {
	s.count.response(r)
	s.mu.Lock()
	if s.catchUp > 0 && len(r.GetEvents()) > 0 {
		sent := min(s.catchUp, int64(proto.Size(r)+len(r.GetEvents())*keyCost))
		s.catchUp -= sent
		s.budget.catchUp.Add(-sent)
	}
	s.mu.Unlock()
	return s.cost.Response(ctx, store, r)
}

// Close releases the stream and its watches.
func (s *ServerStream) Close() {
	s.count.close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.budget.catchUp.Add(-s.catchUp)
	s.budget.streams.Add(-1)
	s.closed, s.catchUp = true, 0
}

// LeaseCount limits the number of etcd leases per app, at one member of the app etcd. It counts the
// leases that actually exist in etcd, so the limit holds across voters and restarts. The zero value
// is ready to use and is safe for concurrent use.
type LeaseCount struct {
	mu      sync.Mutex
	counted time.Time
	// byApp maps an app's numeric ID to its number of leases. The number is the result of the last
	// count of live leases, plus the leases granted since then.
	byApp map[int64]int
}

// LeaseLister lists the live leases of all apps.
type LeaseLister interface {
	LeaseLeases(context.Context, *etcdserverpb.LeaseLeasesRequest) (*etcdserverpb.LeaseLeasesResponse, error)
}

// Reserve counts a lease that is about to be granted. It fails if the app's number of leases has
// already reached the given limit. Errors are gRPC statuses.
func (c *LeaseCount) Reserve(ctx context.Context, member LeaseLister, id int64, limit int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.counted) >= leaseRecount {
		live, err := member.LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{})
		if err != nil {
			return status.Errorf(codes.Unavailable, "count leases: %v", err)
		}
		c.counted, c.byApp = time.Now(), map[int64]int{}
		for _, l := range live.GetLeases() {
			c.byApp[l.GetID()>>leaseBits]++
		}
	}
	if c.byApp[id>>leaseBits] >= limit {
		return errTooManyLeases
	}
	c.byApp[id>>leaseBits]++
	return nil
}
