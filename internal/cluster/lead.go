package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file elects the leader (docs/decisions/0065). Any server that may lead takes a lead that is free.
// The one whose etcd has been elected takes it in any case: so a leader that is lost has a successor after
// etcd's election, and not a lease later.

const (
	// leaderKey holds the id of the server that leads, bound to its lease. It is not among the
	// catalog's records, because no view needs it.
	leaderKey = "/argon-leader"
	// yieldsKey is written with it by a leader that gives way when the lead is taken. An older argon does
	// not look, and keeps the lead.
	yieldsKey = leaderKey + "/yields"
)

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
// run for a moment, so what fn writes must be guarded by revisions. KeepLease must
// be running.
func (m *Member) Lead(ctx context.Context, fn func(context.Context) error) error {
	p, err := m.running()
	if err != nil {
		return err
	}
	trouble := logLimiter{log: m.opts.Log, about: "the election cannot go on; trying again"}
	// claimed is the term of etcd in which this server has last won. It takes the lead from another
	// server once in each: where its own work fails, that one may go on.
	var claimed uint64
	for ctx.Err() == nil {
		pause := leadPause
		lease, err := m.waitForLease(ctx)
		if err != nil {
			return nil
		}
		term, elected := m.seat.term()
		// A request that waits for the voter that is lost must not keep its successor.
		attempt, end := untilClosed(ctx, elected)
		won, err := p.campaign(attempt, lease, term > claimed)
		end()
		switch {
		case won == 0 && isClosed(elected):
			continue
		case trouble.tell(ctx, err):
		case won > 0:
			claimed = max(claimed, term)
			if err := m.reign(ctx, p, lease, won, fn); err != nil && ctx.Err() == nil {
				m.opts.Log.Warn("the leader's work ended; another server may take over", "err", err)
				term, _ = m.seat.term() // at its election etcd still told the one before
				claimed, pause = max(claimed, term), stepDown
			}
			p.resign(ctx, lease)
		default:
			continue // something has changed
		}
		_ = backoff.Sleep(ctx, pause)
	}
	return nil
}

// waitForLease waits until this server has a lease.
func (m *Member) waitForLease(ctx context.Context) (clientv3.LeaseID, error) {
	for {
		id, until, changed := m.lease.get()
		if id != clientv3.NoLease && until > m.opts.Boottime() {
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
	yields      bool
}

// readLead asks a majority. A serializable read would be cheaper, but an etcd that has just ended panics at it.
func (p *parts) readLead(ctx context.Context) (lead, error) {
	ctx, cancel := context.WithTimeout(ctx, campaignTimeout)
	defer cancel()
	res, err := p.client.Get(ctx, leaderKey, clientv3.WithPrefix())
	if err != nil {
		return lead{}, fmt.Errorf("ask who leads: %w", err)
	}
	l := lead{asOf: res.Header.Revision}
	for _, kv := range res.Kvs { // in the order of their keys
		switch string(kv.Key) {
		case leaderKey:
			l.serverID, l.since = string(kv.Value), kv.ModRevision
		case yieldsKey:
			l.yields = kv.ModRevision == l.since
		}
	}
	return l, nil
}

// campaign tries to become the leader, and returns the revision at which it has. It takes the lead from
// another server only if it may claim it; else it waits until the lead changes, and returns 0.
func (p *parts) campaign(ctx context.Context, lease clientv3.LeaseID, claim bool) (won int64, err error) {
	l, err := p.readLead(ctx)
	if err != nil {
		return 0, err
	}
	// Where this server leads, it was in an earlier run or under a lease that it has lost: that has ended.
	if free := l.serverID == "" || l.serverID == p.id.ServerID; !free && !(claim && l.yields) {
		return 0, p.awaitChange(ctx, l)
	}
	ctx, cancel := context.WithTimeout(ctx, campaignTimeout)
	defer cancel()
	res, err := p.client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(leaderKey), "=", l.since)).
		Then(clientv3.OpPut(leaderKey, p.id.ServerID, clientv3.WithLease(lease)), clientv3.OpPut(yieldsKey, "", clientv3.WithLease(lease))).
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
func (p *parts) awaitChange(ctx context.Context, l lead) error {
	ctx, cancel := context.WithTimeout(ctx, leadWatch)
	defer cancel()
	for res := range p.client.Watch(clientv3.WithRequireLeader(ctx), leaderKey, clientv3.WithRev(l.asOf+1)) {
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
func (m *Member) reign(ctx context.Context, p *parts, lease clientv3.LeaseID, won int64, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var looking sync.WaitGroup
	defer looking.Wait()
	defer cancel()
	looking.Go(func() { defer cancel(); m.whileHeld(ctx, lease) })
	looking.Go(func() { defer cancel(); p.whileLeading(ctx, won) })
	m.opts.Log.Info("this server leads the cluster")
	defer m.opts.Log.Info("this server does not lead the cluster any more")
	if err := fn(ctx); ctx.Err() == nil {
		return err
	}
	return nil
}

// whileLeading returns when another server has taken the lead that was won at a revision, or ctx has ended.
func (p *parts) whileLeading(ctx context.Context, won int64) {
	for ctx.Err() == nil {
		l, err := p.readLead(ctx)
		if err == nil && l.since != won {
			return
		}
		if err != nil || p.awaitChange(ctx, l) != nil {
			_ = backoff.Sleep(ctx, leadPause)
		}
	}
}

// whileHeld returns when the lease may have ended, or ctx has.
func (m *Member) whileHeld(ctx context.Context, lease clientv3.LeaseID) {
	for {
		id, until, changed := m.lease.get()
		left := until - m.opts.Boottime()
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
func (p *parts) resign(ctx context.Context, lease clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resignTimeout)
	defer cancel()
	_, _ = p.client.Txn(ctx).
		If(clientv3.Compare(clientv3.LeaseValue(leaderKey), "=", lease)).
		Then(clientv3.OpDelete(leaderKey)).
		Commit()
}

// LeaderID is the server that leads; empty if none does or none is known.
func (m *Member) LeaderID(ctx context.Context) string {
	p, err := m.running()
	if err != nil {
		return ""
	}
	l, _ := p.readLead(ctx) // then it is not known
	return l.serverID
}
