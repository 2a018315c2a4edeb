package lease

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file ends leases as soon as that is safe, which is up to a second before etcd would (docs/decisions/0129).

const (
	// slowPoll is the interval at which the leader looks for late leases, and fastPoll the interval while there is one.
	slowPoll, fastPoll = 500 * time.Millisecond, 25 * time.Millisecond
	// maxWatched limits the late leases that are followed closely. etcd expires any others.
	maxWatched = 16
	// An ordinary election interrupts the renewals for a time in this range. A longer gap indicates an outage.
	minElectionGap, maxElectionGap = 200 * time.Millisecond, 2 * time.Second
)

// Expirer ends leases promptly while this server's etcd member is the leader. etcd remains the backstop, so an Expirer never
// retries. All exported fields are required.
type Expirer struct {
	Member *etcd.Member
	Lease  *Holder
	Log    *slog.Logger

	predecessor atomic.Pointer[predecessor]
}

// predecessor is the server of a former etcd leader, and the time of its successor's election.
type predecessor struct {
	serverID string
	deposed  time.Time
}

// Predecessor returns the server that was the etcd leader before this one, and the time since then. The ID is empty unless the
// cluster was working until that election, which shows that the server has failed instead of being late after an outage.
func (e *Expirer) Predecessor() (serverID string, ago time.Duration) {
	if p := e.predecessor.Load(); p != nil {
		return p.serverID, time.Since(p.deposed)
	}
	return "", 0
}

// Run returns when ctx is done.
func (e *Expirer) Run(ctx context.Context) {
	for ctx.Err() == nil {
		_, changed := e.Member.Term()
		if leader := e.Member.Leadership(); leader != nil {
			leader.Run(ctx, func(ctx context.Context) { e.lead(ctx, leader) })
		}
		select {
		case <-changed:
		case <-time.After(backoff.UntilNextTick(time.Second)): // A member that starts or stops closes no channel.
		case <-ctx.Done():
		}
	}
}

func (e *Expirer) lead(ctx context.Context, leader *etcd.Leadership) {
	defer e.predecessor.Store(nil)
	var waits sync.WaitGroup
	defer waits.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wasWorking := e.Lease.lease.wasWorking(e.Lease.Boottime())
	_, err := leader.Confirm(ctx) // Unlike a plain read, this outlasts the end of the election.
	e.report(ctx, err)
	outdated, err := outdatedLeases(ctx, leader.Client)
	e.report(ctx, err)
	e.Log.Info("became etcd leader", "after_outage", !wasWorking, "outdated_leases", len(outdated))
	if wasWorking && len(outdated) > 0 {
		e.predecessor.Store(&predecessor{outdated[len(outdated)-1].serverID, time.Now()})
	}
	for _, l := range outdated {
		waits.Go(func() { e.report(ctx, endAfterTTL(ctx, leader.Server, l)) })
	}
	e.revokeExpired(ctx, leader)
}

func (e *Expirer) report(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		e.Log.Debug("a lease is left to etcd", "err", err)
	}
}

func endAfterTTL(ctx context.Context, leader *etcd.Server, l outdatedLease) error {
	res, err := timeToLive(ctx, leader, int64(l.id))
	if err != nil {
		return err
	}
	if err := backoff.Sleep(ctx, seconds(res.GetGrantedTTL())); err != nil {
		return err
	}
	return l.end(ctx, leader.Client)
}

// revokeExpired revokes the leases that have expired, for as long as the member leads. etcd itself looks only twice a second.
func (e *Expirer) revokeExpired(ctx context.Context, leader *etcd.Leadership) {
	// dying holds the leases that have had less than a second left.
	dying := map[int64]lastSecond{}
	for pause := time.Duration(0); backoff.Sleep(ctx, pause) == nil && e.Member.Leading() == leader.Server; {
		began, seen, watched := time.Now(), map[int64]lastSecond{}, 0
		pause = backoff.UntilNextTick(slowPoll)
		for l := range lateLeases(ctx, e.Member, leader.Server, 2*time.Second) {
			if l.GetGrantedTTL() < minPromptTTL || watched == maxWatched {
				break
			}
			watched, pause = watched+1, fastPoll
			if l.GetTTL() > 0 {
				continue
			}
			first, known := dying[l.GetID()]
			if !known {
				first = lastSecond{began, time.Now()}
			}
			if seen[l.GetID()] = first; first.provesExpiry(lastSecond{began, time.Now()}, seconds(l.GetGrantedTTL())) {
				e.report(ctx, revoke(ctx, leader, l.GetID()))
			}
		}
		dying = seen
	}
}

// minPromptTTL is the shortest TTL, in seconds, for which lastSecond.provesExpiry can be true.
const minPromptTTL = 3

// lastSecond is an interval within which etcd has reported that a lease had less than one second left. etcd reports no more than
// that, even for a lease that has expired.
type lastSecond struct{ from, to time.Time }

// provesExpiry reports whether two such reports prove that a lease has expired, after which etcd refuses to renew it. They must be
// at least a second apart, but so close that the lease cannot have been renewed and have run down again in between.
func (first lastSecond) provesExpiry(second lastSecond, ttl time.Duration) bool {
	return second.from.Sub(first.to) >= time.Second && second.to.Sub(first.from) < ttl-time.Second
}

// revoke revokes a lease that has expired. Like etcd, it first confirms that the member still leads, because a successor would
// have extended the lease.
func revoke(ctx context.Context, leader *etcd.Leadership, id int64) error {
	if _, err := leader.Confirm(ctx); err != nil {
		return err
	}
	_, err := leader.Embedded.Server.LeaseRevoke(ctx, &etcdserverpb.LeaseRevokeRequest{ID: id})
	return err
}
