package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
)

// Holder acquires and renews this server's lease. All exported fields are required.
type Holder struct {
	// Session returns the session of the running server, or an error if it is not running.
	Session func() (*etcd.Session, error)
	// RunID identifies this run of the daemon in the server's lease.
	RunID string
	// ServerCount is the last known number of servers in the cluster.
	ServerCount *atomic.Int64
	// Now is the wall clock.
	Now func() time.Time
	// Boottime is the clock on which lease deadlines are measured.
	Boottime func() time.Duration
	Log      *slog.Logger

	lease leaseState
}

// leaseState is the lease that this server has. Safe for concurrent use.
type leaseState struct {
	mu      sync.Mutex
	id      clientv3.LeaseID // NoLease: none
	until   time.Duration    // on the boottime clock
	longest time.Duration    // that any of its leases lasts
	changed chan struct{}
}

// get tells the lease, until when it is this server's for sure, and a channel
// that is closed at the next change.
func (l *leaseState) get() (clientv3.LeaseID, time.Duration, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.id, l.until, l.changed
}

func (l *leaseState) set(id clientv3.LeaseID, until time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.id, l.until = id, until
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// lasts notes how long a lease lasts that this server gets.
func (l *leaseState) lasts(ttl time.Duration) (longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest = max(l.longest, ttl)
	return l.longest
}

// errLeaseLost: etcd does not know the lease any more.
var errLeaseLost = errors.New("the lease has ended")

// leaseTimes follow from how long a lease lasts.
type leaseTimes struct {
	ttl      time.Duration
	interval time.Duration // between renewals
	attempt  time.Duration // until a renewal is tried elsewhere, too
	// margin is kept between what this server believes and what others may:
	// for clocks that run at different speeds, and for guests to be ended in.
	margin time.Duration
}

func timesOf(s *argonv1.Settings) leaseTimes {
	ttl := record.Lease(s)
	return leaseTimes{ttl: ttl, interval: ttl / 6, attempt: ttl / 4, margin: ttl / 10}
}

const (
	// leaseRetry is the least pause after a renewal that failed at once.
	leaseRetry = 50 * time.Millisecond
	// retrySpread is by how much each server of the cluster spreads the tries of all: when a voter is
	// lost, all fail at the same moment.
	retrySpread = 200 * time.Microsecond
)

// manyServers is beyond how many their renewals are most of what etcd does.
const manyServers = 1000

// pause is the time from one renewal to the next in a cluster of so many servers. Many renew half as often,
// as far as that leaves them the time for another try that the default lease does.
func (t leaseTimes) pause(servers int) time.Duration {
	if servers > manyServers && t.ttl > record.DefaultLease {
		return 2 * t.interval
	}
	return t.interval
}

// retry is the pause after a failure in a cluster of so many servers. A longer lease has time for longer ones,
// and leaves the voters theirs for an election.
func (t leaseTimes) retry(servers int) time.Duration {
	return max(leaseRetry, t.interval/10) + rand.N(1+min(t.interval, time.Duration(servers)*retrySpread))
}

// spread is what a server of so many adds to a pause after so many tries in vain. A new try costs the voters ten
// times what a renewal does: thousands that ask again and again would keep each other from getting an answer.
func spread(servers, tries int) time.Duration {
	return rand.N(1 + time.Duration(servers)*retrySpread*(1<<min(tries, 5)-1))
}

// Keep holds this server's lease until ctx ends. After each renewal it
// calls onRenewed with the instant, on CLOCK_BOOTTIME, until which this server
// may run workloads: when the renewal was sent, plus the lease's time, less a
// margin. So others see the lease gone only after that instant, whatever the
// network and this process did in between. A lease that was lost is replaced
// by a new one. When ctx ends the lease is left to end by itself: guests may
// outlive the daemon.
//
// A lease takes the place of the one before it, which may have been longer
// (Hold, or view tells of another lease time). Before that, limit, if it is not nil, is called with the instant
// that guests may run until from then on. If it fails, nothing is changed.
func (h *Holder) Keep(ctx context.Context, view *catalog.View, limit func(until time.Duration) error, onRenewed func(until time.Duration)) error {
	p, err := h.Session()
	if err != nil {
		return err
	}
	k := h.keeper(p, timesOf(p.Cluster.GetSettings()), onRenewed)
	k.limit = limit
	k.wanted = func() leaseTimes {
		if st := view.State(); st != nil {
			return timesOf(st.Cluster.GetSettings())
		}
		return timesOf(p.Cluster.GetSettings())
	}
	k.servers = func() int { return int(h.ServerCount.Load()) }
	k.keep(ctx)
	return nil
}

// Tenant is a server whose lease KeepFor holds.
type Tenant struct {
	ServerID string
	// Client and Store are of the cluster's catalog.
	Client *clientv3.Client
	Store  *catalog.Store
	// Typed makes the calls of a confined server. It is nil for other servers.
	Typed *confined.Client
	// Settings are the cluster's, and Servers how many it has.
	Settings *argonv1.Settings
	Servers  int
	Log      *slog.Logger
}

// KeepFor is Holder.Keep for a server that is no Member, as a simulated one. onRenewed
// is told instants on boottime.Now's clock.
func KeepFor(ctx context.Context, t Tenant, onRenewed func(until time.Duration)) {
	typed := func() *confined.Client { return t.Typed }
	k := &leaseKeeper{
		client: t.Client, leases: confinableLeases{etcdserverpb.NewLeaseClient(t.Client.ActiveConnection()), typed}, typed: typed,
		store: t.Store, lease: &leaseState{}, boottime: boottime.Now, now: time.Now, log: t.Log,
		times: timesOf(t.Settings), onRenewed: onRenewed, record: &argonv1.Lease{ServerId: t.ServerID, RunId: catalog.NewID()},
		trouble: loop.ErrorLog{Log: t.Log, Message: "the server's lease is not held; trying again"},
		servers: func() int { return t.Servers },
	}
	k.keep(ctx)
}

// Hold makes this server's lease last for so long at least from now on,
// without anybody who renews it: for the time in which one daemon takes the place
// of another. If none does, the others wait that much longer before they take
// over. Call it at the end of Holder.Keep's time; it tells onRenewed the same.
func (h *Holder) Hold(ctx context.Context, d time.Duration, onRenewed func(until time.Duration)) error {
	p, err := h.Session()
	if err != nil {
		return err
	}
	times := timesOf(p.Cluster.GetSettings())
	// The margin of the usual lease will do: its time is what guests end in. A shorter one than before
	// would end before the guests do.
	times.ttl = h.lease.lasts(max(times.ttl, d.Round(time.Second)))
	k := h.keeper(p, times, onRenewed)
	ctx, cancel := context.WithTimeout(ctx, holdTime)
	defer cancel()
	_, err = k.grant(ctx)
	return err
}

// holdTime bounds how long a restart waits for its lease.
const holdTime = time.Second

type leaseKeeper struct {
	client *clientv3.Client
	leases etcdserverpb.LeaseClient
	// typed returns the calls that a confined server uses, and nil otherwise. It may be nil.
	typed    func() *confined.Client
	store    *catalog.Store
	lease    *leaseState
	boottime func() time.Duration
	now      func() time.Time
	log      *slog.Logger

	times     leaseTimes
	wanted    func() leaseTimes // those of the next lease; may be nil: as they are
	servers   func() int        // of the cluster
	record    *argonv1.Lease
	limit     func(until time.Duration) error // may be nil
	onRenewed func(until time.Duration)
	renewals  *renewals     // nil: there are none now
	sent      time.Duration // the last renewal that succeeded
	granted   bool          // that was the grant
	trouble   loop.ErrorLog
}

func (h *Holder) keeper(p *etcd.Session, times leaseTimes, onRenewed func(until time.Duration)) *leaseKeeper {
	return &leaseKeeper{
		client: p.Client, leases: confinableLeases{etcdserverpb.NewLeaseClient(p.Client.ActiveConnection()), p.TypedCalls}, typed: p.TypedCalls,
		store: p.Store, lease: &h.lease, boottime: h.Boottime, now: h.Now, log: h.Log,
		times: times, onRenewed: onRenewed, record: &argonv1.Lease{ServerId: p.Identity.ServerID, RunId: h.RunID},
		trouble: loop.ErrorLog{Log: h.Log, Message: "the server's lease is not held; trying again"},
	}
}

// keep holds a lease until ctx ends, and another when it is lost.
func (k *leaseKeeper) keep(ctx context.Context) {
	defer k.lease.set(clientv3.NoLease, 0)
	for failures := 0; ctx.Err() == nil; {
		before := k.sent
		if k.trouble.Report(ctx, k.hold(ctx)) {
			k.lease.set(clientv3.NoLease, 0)
		}
		if failures++; k.sent != before {
			failures = 1
		}
		_ = backoff.Sleep(ctx, leaseRetry+spread(k.servers(), failures+1))
	}
}

// hold gets a lease and renews it until it is lost, or another time is wanted.
func (k *leaseKeeper) hold(ctx context.Context) error {
	if k.wanted != nil {
		k.times = k.wanted()
	}
	id, err := k.grant(ctx)
	if err != nil {
		return err
	}
	defer k.endRenewals()
	for k.wanted == nil || k.wanted() == k.times {
		if err := backoff.Sleep(ctx, k.sent+k.times.pause(k.servers())-k.boottime()); err != nil {
			return err
		}
		if err := k.renew(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// grant gets a lease and writes the record that goes with it.
func (k *leaseKeeper) grant(ctx context.Context) (clientv3.LeaseID, error) {
	ctx, cancel := context.WithTimeout(ctx, k.times.ttl)
	defer cancel()
	k.lease.lasts(k.times.ttl)
	sent := k.boottime()
	k.record.Since = timestamppb.New(k.now())
	k.record.Ttl = durationpb.New(k.times.ttl)
	id, err := k.replace(ctx, k.until(sent))
	if err != nil {
		return clientv3.NoLease, err
	}
	k.held(id, sent)
	k.trouble.Last, k.granted = "", true
	return id, nil
}

// replace moves the server's lease record to a new etcd lease, which is good until the given instant.
func (k *leaseKeeper) replace(ctx context.Context, until time.Duration) (clientv3.LeaseID, error) {
	limit := func() error {
		if k.limit == nil {
			return nil
		}
		return k.limit(until)
	}
	if k.typed != nil {
		if typed := k.typed(); typed != nil {
			if err := limit(); err != nil {
				return clientv3.NoLease, err
			}
			return typed.GrantLease(ctx, k.record)
		}
	}
	res, err := k.client.Grant(ctx, int64(k.times.ttl/time.Second))
	if err != nil {
		return clientv3.NoLease, fmt.Errorf("ask for the server's lease: %w", err)
	}
	if err := limit(); err != nil {
		return clientv3.NoLease, err
	}
	return res.ID, k.store.PutLease(ctx, res.ID, k.record)
}

// held tells everybody that a renewal that was sent then has succeeded.
func (k *leaseKeeper) held(id clientv3.LeaseID, sent time.Duration) {
	k.sent = sent
	k.lease.set(id, k.until(sent))
	k.onRenewed(k.until(sent))
}

// until is how long a renewal that was sent then is good for.
func (k *leaseKeeper) until(sent time.Duration) time.Duration {
	return sent + k.times.ttl - k.times.margin
}

// ID returns the etcd lease that this server holds, or clientv3.NoLease.
func (h *Holder) ID() clientv3.LeaseID {
	id, _, _ := h.lease.get()
	return id
}
