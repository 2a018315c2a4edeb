package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Election elects the leader of the cluster. All fields are required.
type Election struct {
	// Session returns the session of the running server, or an error if it is not running.
	Session func() (*etcd.Session, error)
	// Lease holds the lease to which this server's leadership is bound.
	Lease *Holder
	// Term returns the raft term while this server's etcd member leads, and 0 otherwise. The channel
	// is closed when etcd's leader changes.
	Term func() (uint64, <-chan struct{})
	Log  *slog.Logger
}

// This file elects the leader (docs/decisions/0065). Any server that may lead takes a lead that is free.
// The one whose etcd has been elected takes it in any case: so a leader that is lost has a successor after
// etcd's election, and not a lease later.

// LeaderKey holds the id of the server that leads, bound to its lease. It is not among the
// catalog's records, because no view needs it.
const LeaderKey = "/argon-leader"

const (
	resignTimeout = time.Second
	// leadPause is the pause after the election could not go on.
	leadPause = 100 * time.Millisecond
	// stepDown is the pause after the leader's work failed: another server
	// may fare better.
	stepDown = time.Second
	// campaignTimeout bounds one request, and leadWatch one watch of who leads:
	// where the etcd that was asked has lost its power, the next asks another.
	campaignTimeout = time.Second
	leadWatch       = 3 * time.Second
)

// Lead runs fn while this server is the elected leader, again and again, until
// ctx ends. fn's context ends promptly when another server takes the lead, at the
// latest when this one's lease may have ended; fn must then return soon. Two may
// run for a moment, so what fn writes must be guarded by revisions. Holder.Keep must
// be running.
func (e *Election) Lead(ctx context.Context, fn func(context.Context) error) error {
	p, err := e.Session()
	if err != nil {
		return err
	}
	trouble := loop.ErrorLog{Log: e.Log, Message: "the election cannot go on; trying again"}
	// claimed is the term of etcd in which this server has last won. It takes the lead from another
	// server once in each: where its own work fails, that one may go on.
	var claimed uint64
	for ctx.Err() == nil {
		pause := leadPause
		lease, err := e.Lease.waitForLease(ctx)
		if err != nil {
			return nil
		}
		term, elected := e.Term()
		// A request that waits for the voter that is lost must not keep its successor.
		attempt, end := loop.UntilClosed(ctx, elected)
		won, err := Campaign(attempt, p, lease, term > claimed)
		end()
		switch {
		case won == 0 && loop.IsClosed(elected):
			continue
		case trouble.Report(ctx, err):
		case won > 0:
			claimed = max(claimed, term)
			if err := e.reign(ctx, p, lease, won, fn); err != nil && ctx.Err() == nil {
				e.Log.Warn("the leader's work ended; another server may take over", "err", err)
				term, _ = e.Term() // at its election etcd still told the one before
				claimed, pause = max(claimed, term), stepDown
			}
			resign(ctx, p, lease)
		default:
			continue // something has changed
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

// lead is who leads, as of a revision of etcd.
type lead struct {
	// serverID is empty if nobody does. since is the revision at which it has taken the lead.
	serverID    string
	since, asOf int64
}

// readLead asks a majority. A serializable read would be cheaper, but an etcd that has just ended panics at it.
func readLead(ctx context.Context, p *etcd.Session) (lead, error) {
	ctx, cancel := context.WithTimeout(ctx, campaignTimeout)
	defer cancel()
	res, err := p.Client.Get(ctx, LeaderKey)
	if err != nil {
		return lead{}, fmt.Errorf("ask who leads: %w", err)
	}
	l := lead{asOf: res.Header.Revision}
	if len(res.Kvs) > 0 {
		l.serverID, l.since = string(res.Kvs[0].Value), res.Kvs[0].ModRevision
	}
	return l, nil
}

// Campaign tries to become the leader, and returns the revision at which it has. It takes the lead from
// another server only if it may claim it; else it waits until the lead changes, and returns 0.
func Campaign(ctx context.Context, p *etcd.Session, lease clientv3.LeaseID, claim bool) (won int64, err error) {
	l, err := readLead(ctx, p)
	if err != nil {
		return 0, err
	}
	// Where this server leads, it was in an earlier run or under a lease that it has lost: that has ended.
	if free := l.serverID == "" || l.serverID == p.Identity.ServerID; !free && !claim {
		return 0, awaitChange(ctx, p, l)
	}
	ctx, cancel := context.WithTimeout(ctx, campaignTimeout)
	defer cancel()
	res, err := p.Client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(LeaderKey), "=", l.since)).
		Then(clientv3.OpPut(LeaderKey, p.Identity.ServerID, clientv3.WithLease(lease))).
		Commit()
	if err != nil {
		return 0, fmt.Errorf("campaign for the leadership: %w", err)
	}
	if !res.Succeeded {
		return 0, nil
	}
	return res.Header.Revision, nil
}

// awaitChange waits until somebody gives the leadership up or takes it, or for
// a while.
func awaitChange(ctx context.Context, p *etcd.Session, l lead) error {
	ctx, cancel := context.WithTimeout(ctx, leadWatch)
	defer cancel()
	for res := range p.Client.Watch(clientv3.WithRequireLeader(ctx), LeaderKey, clientv3.WithRev(l.asOf+1)) {
		if err := res.Err(); err != nil && ctx.Err() == nil {
			return fmt.Errorf("watch the leadership: %w", err)
		}
		if len(res.Events) > 0 {
			return nil
		}
	}
	if ctx.Err() == nil {
		return errors.New("watch the leadership: it ended")
	}
	return nil
}

// reign runs fn for as long as this server has the lease, and the lead that it has won at a revision.
func (e *Election) reign(ctx context.Context, p *etcd.Session, lease clientv3.LeaseID, won int64, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var looking sync.WaitGroup
	defer looking.Wait()
	defer cancel()
	looking.Go(func() { defer cancel(); e.Lease.whileHeld(ctx, lease) })
	looking.Go(func() { defer cancel(); whileLeading(ctx, p, won) })
	e.Log.Info("this server leads the cluster")
	defer e.Log.Info("this server does not lead the cluster any more")
	if err := fn(ctx); ctx.Err() == nil {
		return err
	}
	return nil
}

// whileLeading returns when another server has taken the lead that was won at a revision, or ctx has ended.
func whileLeading(ctx context.Context, p *etcd.Session, won int64) {
	for ctx.Err() == nil {
		l, err := readLead(ctx, p)
		if err == nil && l.since != won {
			return
		}
		if err != nil || awaitChange(ctx, p, l) != nil {
			_ = backoff.Sleep(ctx, leadPause)
		}
	}
}

// whileHeld returns when the lease may have ended, or ctx has.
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

// resign lets another server lead at once. If it fails, the lease's end does
// the same.
func resign(ctx context.Context, p *etcd.Session, lease clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resignTimeout)
	defer cancel()
	_, _ = p.Client.Txn(ctx).
		If(clientv3.Compare(clientv3.LeaseValue(LeaderKey), "=", lease)).
		Then(clientv3.OpDelete(LeaderKey)).
		Commit()
}

// LeaderID is the server that leads; empty if none does or none is known.
func (e *Election) LeaderID(ctx context.Context) string {
	p, err := e.Session()
	if err != nil {
		return ""
	}
	l, _ := readLead(ctx, p) // then it is not known
	return l.serverID
}
