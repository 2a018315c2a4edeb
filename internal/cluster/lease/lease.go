package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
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
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Member is this server's member of the catalog's etcd.
	Member *etcd.Member
	// RunID identifies this run of the daemon in the server's lease.
	RunID string
	// Now is the wall clock.
	Now func() time.Time
	// Boottime is the clock on which lease deadlines are measured.
	Boottime func() time.Duration
	Log      *slog.Logger

	lease leaseState
}

// leaseState is this server's current lease. It is safe for concurrent use.
type leaseState struct {
	mu      sync.Mutex
	id      clientv3.LeaseID // id is NoLease if there is no lease.
	until   time.Duration    // until is the deadline on the boottime clock.
	longest time.Duration    // longest is the longest TTL of any lease so far.
	since   time.Duration    // since is when the lease was last acquired or renewed after a lapse.
	// renewed is when the last renewal arrived. steady is when the last one arrived that followed a gap of more than maxElectionGap.
	renewed, steady time.Duration
	changed         chan struct{}
}

// get returns the lease's ID, the deadline until which the lease is guaranteed to be valid, and a
// channel that is closed when either changes.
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

// noteLapse records that a renewal arrives at the given time, which may be after the deadline.
func (l *leaseState) noteLapse(now time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now >= l.until {
		l.since = now
	}
	if l.renewed == 0 || now-l.renewed > maxElectionGap {
		l.steady = now
	}
	l.renewed = now
}

// recordTTL records the TTL of a lease that this server is requesting, and returns the longest TTL
// recorded so far.
func (l *leaseState) recordTTL(ttl time.Duration) (longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest = max(l.longest, ttl)
	return l.longest
}

// errLeaseLost means that the lease no longer exists in etcd.
var errLeaseLost = errors.New("lease expired")

// leaseTimes holds the timing parameters that are derived from the lease TTL.
type leaseTimes struct {
	ttl      time.Duration
	interval time.Duration // interval is the time between renewals.
	attempt  time.Duration // attempt is the delay before a renewal is also sent to another voter.
	// margin is a safety margin. This server stops relying on its lease this long before the
	// earliest time at which the lease could expire. The margin allows for clock drift and for the
	// time needed to stop guests.
	margin time.Duration
}

func timesOf(s *argonv1.Settings) leaseTimes {
	ttl := record.Lease(s)
	return leaseTimes{ttl: ttl, interval: ttl / 6, attempt: ttl / 4, margin: Margin(ttl)}
}

// Margin returns how much earlier than other servers a server must treat a lease or a promise of the
// given length as expired. It allows for clock drift and for the time to freeze guests.
func Margin(ttl time.Duration) time.Duration { return ttl / 10 }

const (
	// leaseRetry is the minimum delay after a renewal that failed immediately.
	leaseRetry = 50 * time.Millisecond
	// retrySpread, multiplied by the number of servers, bounds the random delay before a lease
	// renewal is retried. The delay spreads out the retries, because the renewals of all servers
	// fail at the same moment when a voter fails.
	retrySpread = 200 * time.Microsecond
)

// manyServers is the cluster size above which lease renewals dominate etcd's load.
const manyServers = 1000

// renewInterval returns the time between lease renewals in a cluster of the given size. A large
// cluster renews half as often if its lease TTL is longer than the default. The longer TTL is
// required so that the time left for retrying a failed renewal does not shrink.
func (t leaseTimes) renewInterval(servers int) time.Duration {
	if servers > manyServers && t.ttl > record.DefaultLease {
		return 2 * t.interval
	}
	return t.interval
}

// retry returns the delay after a failed renewal in a cluster of the given size. A longer lease
// allows longer delays, which leave the voters time for an election.
func (t leaseTimes) retry(servers int) time.Duration {
	return max(leaseRetry, t.interval/10) + rand.N(1+min(t.interval, time.Duration(servers)*retrySpread))
}

// jitter returns a random extra retry delay that grows with the cluster size and the number of
// failed attempts. A retry costs the voters ten times as much as a normal renewal, so without the
// delay, thousands of retrying servers would starve each other. The longest delay must stay well
// below the controller's grace period, or a retrying server would lose its workloads.
func jitter(servers, tries int) time.Duration {
	return rand.N(1 + time.Duration(servers)*retrySpread*(1<<min(tries, 4)-1))
}

// Keep acquires and renews this server's lease until ctx is done. A lost lease is replaced with a
// new one. When ctx is done, the lease is left to expire, because guests may outlive the daemon.
//
// After each renewal, Keep calls onRenewed with the CLOCK_BOOTTIME deadline until which this server
// may run workloads. The deadline is the time at which the renewal was sent, plus the TTL, minus a
// safety margin. Other servers therefore see the lease expire only after that deadline, regardless
// of delays in the network or in this process.
//
// A new lease can be shorter than the lease that it replaces. This happens after a call to Hold, or
// when the cluster's TTL setting changes. Before such a replacement, Keep passes the new deadline
// for guests to the "limit" function, unless that function is nil. If the function fails, the
// previous lease stays in place.
func (h *Holder) Keep(
	ctx context.Context, view *catalog.View, limit func(until time.Duration) error, onRenewed func(until time.Duration),
) error {
	p, err := h.Session()
	if err != nil {
		return err
	}
	k := h.newRenewer(p, timesOf(p.Cluster.GetSettings()), onRenewed)
	k.limit, k.member = limit, h.Member
	k.desired = func() leaseTimes {
		if st := view.State(); st != nil {
			return timesOf(st.Cluster.GetSettings())
		}
		return timesOf(p.Cluster.GetSettings())
	}
	k.servers = func() int {
		if st := view.State(); st != nil {
			return st.Servers.Len()
		}
		return 0
	}
	k.run(ctx)
	return nil
}

// Tenant describes the server on whose behalf the KeepFor function acquires and renews a lease.
type Tenant struct {
	ServerID string
	// Client and Store access the cluster's catalog.
	Client *clientv3.Client
	Store  *catalog.Store
	// Typed is the client for the RPCs that a confined server uses instead of the etcd API. It is
	// nil for other servers.
	Typed *confined.Client
	// Settings are the cluster's settings, and Servers is its number of servers.
	Settings *argonv1.Settings
	Servers  int
	Log      *slog.Logger
}

// KeepFor is like Holder.Keep for a server that is not a Member, such as a simulated one. onRenewed
// receives deadlines on the boottime.Now clock.
func KeepFor(ctx context.Context, t Tenant, onRenewed func(until time.Duration)) {
	typed := func() *confined.Client { return t.Typed }
	k := &leaseRenewer{
		client: t.Client, leases: confinableLeases{etcdserverpb.NewLeaseClient(t.Client.ActiveConnection()), typed}, typed: typed,
		store: t.Store, lease: &leaseState{}, boottime: boottime.Now, now: time.Now, log: t.Log,
		times: timesOf(t.Settings), onRenewed: onRenewed, record: &argonv1.Lease{ServerId: t.ServerID, RunId: catalog.NewID()},
		errLog:  loop.ErrorLog{Log: t.Log, Message: "failed to hold server lease; retrying"},
		servers: func() int { return t.Servers },
	}
	k.run(ctx)
}

// Hold extends this server's lease so that it lasts for at least d without renewals, to cover a
// daemon restart. If the daemon does not come back, failover is delayed by the same time. Holder.Keep
// must have returned, or it could replace the extended lease with a shorter one. Hold calls onRenewed as Keep does.
func (h *Holder) Hold(ctx context.Context, d time.Duration, onRenewed func(until time.Duration)) error {
	p, err := h.Session()
	if err != nil {
		return err
	}
	times := timesOf(p.Cluster.GetSettings())
	timeout := max(holdTimeout, times.ttl/3)
	// Extend only the TTL. The safety margin stays the same, because the time needed to stop guests
	// does not depend on the TTL. Never use a TTL that is shorter than one used before, because the
	// lease could then expire before the guests are stopped.
	times.ttl = h.lease.recordTTL(max(times.ttl, d.Round(time.Second)))
	k := h.newRenewer(p, times, onRenewed)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err = k.grant(ctx)
	return err
}

// holdTimeout limits how long a daemon that is about to restart waits for its lease to be extended. A longer lease
// leaves more time.
const holdTimeout = time.Second

type leaseRenewer struct {
	client *clientv3.Client
	leases etcdserverpb.LeaseClient
	// typed returns the client that a confined server uses instead of the etcd API, or nil if the
	// server is not confined. The field itself may also be nil.
	typed func() *confined.Client
	// member is nil unless the lease may be bound to a Raft term. binding is the current lease's binding.
	member   *etcd.Member
	binding  *termBinding
	store    *catalog.Store
	lease    *leaseState
	boottime func() time.Duration
	now      func() time.Time
	log      *slog.Logger

	times     leaseTimes
	desired   func() leaseTimes // desired returns the times for the next lease. If it is nil, they stay unchanged.
	servers   func() int        // servers returns the size of the cluster.
	record    *argonv1.Lease
	limit     func(until time.Duration) error // limit may be nil.
	onRenewed func(until time.Duration)
	renewals  *renewalStream // renewals is the open renewal stream, or nil.
	sent      time.Duration  // sent is when the last successful renewal was sent.
	granted   bool           // granted is set if that renewal was the grant itself.
	errLog    loop.ErrorLog
}

func (h *Holder) newRenewer(p *etcd.Session, times leaseTimes, onRenewed func(until time.Duration)) *leaseRenewer {
	return &leaseRenewer{
		client: p.Client, leases: confinableLeases{
			etcdserverpb.NewLeaseClient(p.Client.ActiveConnection()), p.ConfinedClient,
		}, typed: p.ConfinedClient,
		store: p.Store, lease: &h.lease, boottime: h.Boottime, now: h.Now, log: h.Log,
		times: times, onRenewed: onRenewed, record: &argonv1.Lease{ServerId: p.Identity.ServerID, RunId: h.RunID},
		errLog: loop.ErrorLog{Log: h.Log, Message: "failed to hold server lease; retrying"},
	}
}

// run holds a lease until ctx is done, and replaces it whenever it is lost.
func (k *leaseRenewer) run(ctx context.Context) {
	defer k.lease.set(clientv3.NoLease, 0)
	for failures := 0; ctx.Err() == nil; {
		before := k.sent
		if k.errLog.Report(ctx, k.hold(ctx)) {
			k.lease.set(clientv3.NoLease, 0)
		}
		if failures++; k.sent != before {
			failures = 1
		}
		_ = backoff.Sleep(ctx, leaseRetry+jitter(k.servers(), failures+1))
	}
}

// hold acquires a lease and renews it until it is lost or the configured TTL changes.
func (k *leaseRenewer) hold(ctx context.Context) error {
	if k.desired != nil {
		k.times = k.desired()
	}
	id, err := k.grant(ctx)
	if err != nil {
		return err
	}
	defer k.closeStream()
	// The leader of a large cluster can take seconds to serve a read, and its successor spreads the expiries anyway.
	if k.binding = nil; k.member != nil && k.servers() <= manyServers {
		k.binding = &termBinding{member: k.member, client: k.client, lease: id, serverID: k.record.GetServerId()}
	}
	leaderChanged := k.binding.leaderChanged()
	for k.desired == nil || k.desired() == k.times {
		if err := k.binding.bind(ctx, k.times.interval); err != nil {
			k.log.Debug("failed to bind the lease to the Raft term", "err", err)
		}
		select {
		case <-time.After(k.sent + k.times.renewInterval(k.servers()) - k.boottime()):
		case <-leaderChanged:
			leaderChanged = k.binding.leaderChanged()
			continue
		case <-ctx.Done():
			return ctx.Err()
		}
		leaderChanged = k.binding.leaderChanged() // A member that has restarted has a new channel.
		if err := k.renew(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// grant acquires a lease and writes its lease record.
func (k *leaseRenewer) grant(ctx context.Context) (clientv3.LeaseID, error) {
	ctx, cancel := context.WithTimeout(ctx, k.times.ttl)
	defer cancel()
	k.lease.recordTTL(k.times.ttl)
	sent := k.boottime()
	k.record.Since = timestamppb.New(k.now())
	k.record.Ttl = durationpb.New(k.times.ttl)
	id, err := k.replace(ctx, k.until(sent))
	if err != nil {
		return clientv3.NoLease, err
	}
	k.recordRenewal(id, sent)
	k.errLog.Last, k.granted = "", true
	return id, nil
}

// replace moves the server's lease record to a new etcd lease with the given deadline.
func (k *leaseRenewer) replace(ctx context.Context, until time.Duration) (clientv3.LeaseID, error) {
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
		return clientv3.NoLease, fmt.Errorf("grant server lease: %w", err)
	}
	if err := limit(); err != nil {
		return clientv3.NoLease, err
	}
	return res.ID, k.store.PutLease(ctx, res.ID, res.GetRevision(), k.record)
}

// recordRenewal publishes the new deadline after a renewal that was sent at the given time has
// succeeded.
func (k *leaseRenewer) recordRenewal(id clientv3.LeaseID, sent time.Duration) {
	k.sent = sent
	k.lease.noteLapse(k.boottime())
	k.lease.set(id, k.until(sent))
	k.onRenewed(k.until(sent))
}

// until returns the deadline for a renewal that was sent at the given time.
func (k *leaseRenewer) until(sent time.Duration) time.Duration {
	return sent + k.times.ttl - k.times.margin
}

// ID returns the etcd lease that this server holds, or clientv3.NoLease.
func (h *Holder) ID() clientv3.LeaseID {
	id, _, _ := h.lease.get()
	return id
}

// Held returns how long this server has held its lease without a lapse, or 0 if it does not hold it
// now.
func (h *Holder) Held() time.Duration {
	h.lease.mu.Lock()
	defer h.lease.mu.Unlock()
	if now := h.Boottime(); now < h.lease.until {
		return now - h.lease.since
	}
	return 0
}

// wasWorking reports whether the renewals have continued until the election that has just ended. The renewal that the election
// has delayed may have arrived already, and so may the next one.
func (l *leaseState) wasWorking(now time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now-l.renewed <= maxElectionGap && now-l.steady >= minElectionGap
}
