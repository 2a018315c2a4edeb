package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/etcdwatch"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Election elects the leader of the cluster. All fields are required.
type Election struct {
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Lease holds the lease to which this server's leadership is bound.
	Lease *Holder
	// Term returns the Raft term while this server's etcd member is the leader, and 0 otherwise.
	// The channel is closed when etcd's leader changes.
	Term func() (uint64, <-chan struct{})
	// Expirer runs for as long as this server is a candidate.
	Expirer *Expirer
	Log     *slog.Logger
}

// This file implements the election of the cluster's leader (docs/decisions/0065). If the cluster
// has no leader, any eligible server may become the leader. In addition, when a server's etcd
// member wins a Raft election, that server takes over as the cluster's leader, even from another
// server. A failed leader is therefore replaced right after etcd's election, instead of one lease
// TTL later.

// LeaderKey is the etcd key that holds the leader's server ID. The key is attached to the leader's
// lease. It is not a catalog record, because no view needs it.
const LeaderKey = "/argon-leader"

const (
	resignTimeout = time.Second
	// electionRetryInterval is the delay after a failed election attempt.
	electionRetryInterval = 100 * time.Millisecond
	// stepDownDelay is how long a server waits before it tries to become the leader again after its
	// work as leader has failed. The delay gives another server the chance to take over.
	stepDownDelay = time.Second
	// campaignTimeout is the timeout for one etcd request in a leader election. leaderWatchTimeout
	// is the timeout for one watch on the leader key. The timeouts let the next attempt use a
	// different etcd member if the current member has lost power.
	campaignTimeout    = time.Second
	leaderWatchTimeout = 3 * time.Second
)

// Lead runs fn whenever this server is the elected leader, until ctx is done. fn's context is
// canceled promptly when another server takes over. It is also canceled as soon as this server's
// lease may have expired. fn must then return soon. Two leaders may overlap briefly, so fn must
// make its writes conditional on record revisions. Holder.Keep and the view must be running.
func (e *Election) Lead(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	p, err := e.Session()
	if err != nil {
		return err
	}
	var expirer sync.WaitGroup
	defer expirer.Wait()
	expirer.Go(func() { e.Expirer.Run(ctx) })
	errLog := loop.ErrorLog{Log: e.Log, Message: "leader election failed; retrying"}
	// claimed is the etcd term in which this server last became the cluster's leader. This server
	// may take over from another leader at most once per term. Without that rule, a server that
	// stepped down after a failure would immediately take the leadership back from its successor.
	var claimed uint64
	for ctx.Err() == nil {
		pause := electionRetryInterval
		lease, err := e.Lease.waitForLease(ctx)
		if err != nil {
			return nil
		}
		term, elected := e.Term()
		// Cancel the attempt when etcd's leader changes, so that a request that is stuck on the
		// failed voter does not delay the takeover.
		attempt, end := loop.UntilClosed(ctx, elected)
		if term > claimed { // The voter that was heard last may be the failed leader.
			attempt = p.PreferOwn(attempt)
		}
		won, err := Campaign(attempt, p, view, lease, term > claimed)
		end()
		switch {
		case won == 0 && chans.IsClosed(elected):
			continue
		case errLog.Report(ctx, err):
		case won > 0:
			claimed = max(claimed, term)
			if err := e.runAsLeader(ctx, p, view, lease, won, fn); err != nil && ctx.Err() == nil {
				e.Log.Warn("leader loop failed; stepping down", "err", err)
				term, _ = e.Term() // Read the term again, because etcd still reported the previous term at the time of the election.
				claimed, pause = max(claimed, term), stepDownDelay
			}
			resign(ctx, p, lease)
		default:
			continue // The leader key may have changed.
		}
		_ = backoff.Sleep(ctx, pause)
	}
	return nil
}

// waitForLease waits until this server has a lease.
func (h *Holder) waitForLease(ctx context.Context) (clientv3.LeaseID, error) {
	for {
		id, until, changed := h.lease.get()
		if id != clientv3.NoLease && until > h.Boottime() {
			return id, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return clientv3.NoLease, ctx.Err()
		}
	}
}

// leaderRecord is the state of the leader key as of an etcd revision.
type leaderRecord struct {
	// serverID is the leader's server ID, or empty if there is no leader. The "since" field is the
	// etcd revision at which that server became the leader.
	serverID    string
	since, asOf int64
}

// readLeader reads the leader key with a quorum read. A serializable read would be cheaper, but
// etcd panics if it receives one just after it has stopped.
func readLeader(ctx context.Context, p *etcd.Session, timeout time.Duration) (leaderRecord, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	res, err := p.Client.Get(ctx, LeaderKey)
	if err != nil {
		return leaderRecord{}, fmt.Errorf("read leader key: %w", err)
	}
	l := leaderRecord{asOf: res.Header.Revision}
	if len(res.Kvs) > 0 {
		l.serverID, l.since = string(res.Kvs[0].Value), res.Kvs[0].ModRevision
	}
	return l, nil
}

// Campaign tries to make this server the cluster's leader. It returns the etcd revision at which
// this server became the leader, or 0 if it did not. The "claim" argument decides what happens if
// another server is already the leader. If it is true, Campaign takes over. Otherwise Campaign
// waits for the leader key to change.
func Campaign(
	ctx context.Context, p *etcd.Session, view *catalog.View, lease clientv3.LeaseID, claim bool,
) (won int64, err error) {
	timeout := view.Timeout(campaignTimeout)
	l, err := readLeader(ctx, p, timeout)
	if err != nil {
		return 0, err
	}
	// If the leader key names this server, the key is a leftover from an earlier run or from a lost
	// lease. The leadership then counts as vacant.
	free := l.serverID == "" || l.serverID == p.Identity.ServerID
	if !free && !claim && !isConfined(view.State(), l.serverID) {
		return 0, awaitChange(ctx, p, l)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	res, err := p.Client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(LeaderKey), "=", l.since)).
		Then(clientv3.OpPut(LeaderKey, p.Identity.ServerID, clientv3.WithLease(lease))).
		Commit()
	if err != nil {
		return 0, fmt.Errorf("take part in the leader election: %w", err)
	}
	if !res.Succeeded {
		return 0, nil
	}
	return res.Header.Revision, nil
}

// isConfined reports whether a server is known to be confined. A leader that loses the vote role also
// loses its access to etcd. It cannot resign, and its lease keeps the leader key alive.
func isConfined(st *catalog.State, serverID string) bool {
	return st != nil && st.Servers.Has(serverID) && record.Confined(st.Servers.Get(serverID))
}

// awaitChange waits until the leader key changes or the watch times out.
func awaitChange(ctx context.Context, p *etcd.Session, l leaderRecord) error {
	ctx, cancel := context.WithTimeout(ctx, leaderWatchTimeout)
	defer cancel()
	watcher := catalog.NewWatcher(p.Client)
	defer watcher.Close()
	for res := range watcher.Watch(clientv3.WithRequireLeader(ctx), LeaderKey, clientv3.WithRev(l.asOf+1)) {
		res = etcdwatch.WithReason(res)
		if err := res.Err(); err != nil && ctx.Err() == nil {
			return fmt.Errorf("watch leader key: %w", err)
		}
		if len(res.Events) > 0 {
			return nil
		}
	}
	if ctx.Err() == nil {
		return errors.New("watch leader key: watch closed")
	}
	return nil
}

// runAsLeader runs fn until this server loses either its lease or the leadership. The "won"
// argument is the etcd revision at which the server became the leader.
func (e *Election) runAsLeader(
	ctx context.Context, p *etcd.Session, view *catalog.View, lease clientv3.LeaseID, won int64, fn func(context.Context) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer cancel()
	watchers.Go(func() { defer cancel(); e.Lease.whileHeld(ctx, lease) })
	watchers.Go(func() { defer cancel(); whileLeading(ctx, p, view, won) })
	e.Log.Info("became cluster leader")
	defer e.Log.Info("no longer cluster leader")
	if err := fn(ctx); ctx.Err() == nil {
		return err
	}
	return nil
}

// whileLeading blocks until this server loses the leadership or ctx is done. The "won" argument is
// the etcd revision at which the server became the leader.
func whileLeading(ctx context.Context, p *etcd.Session, view *catalog.View, won int64) {
	for ctx.Err() == nil {
		l, err := readLeader(ctx, p, view.Timeout(campaignTimeout))
		if err == nil && l.since != won {
			return
		}
		if err != nil || awaitChange(ctx, p, l) != nil {
			_ = backoff.Sleep(ctx, electionRetryInterval)
		}
	}
}

// whileHeld blocks until the lease may have expired, or ctx is done.
func (h *Holder) whileHeld(ctx context.Context, lease clientv3.LeaseID) {
	for {
		id, until, changed := h.lease.get()
		left := until - h.Boottime()
		if id != lease || left <= 0 {
			return
		}
		t := time.NewTimer(left)
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return
		}
		t.Stop()
	}
}

// resign gives up the leadership so that another server can take over immediately. If the request
// fails, the leadership is released when this server's lease expires.
func resign(ctx context.Context, p *etcd.Session, lease clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resignTimeout)
	defer cancel()
	_, _ = p.Client.Txn(ctx).
		If(clientv3.Compare(clientv3.LeaseValue(LeaderKey), "=", lease)).
		Then(clientv3.OpDelete(LeaderKey)).
		Commit()
}

// LeaderID returns the leader's server ID, or an empty string if there is no leader or it is
// unknown.
func (e *Election) LeaderID(ctx context.Context) string {
	p, err := e.Session()
	if err != nil {
		return ""
	}
	l, _ := readLeader(ctx, p, campaignTimeout) // After an error the leader is unknown.
	return l.serverID
}
