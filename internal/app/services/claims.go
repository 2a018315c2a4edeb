package services

import (
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// claimTable tracks the queue tasks that an instance has claimed, and their time limits. If the
// daemon exits, the tasks are released when the instance's etcd lease expires.
type claimTable struct {
	mu sync.Mutex
	// all has the latest claim on each task, by the claim's key.
	all map[string]claimTimer
}

// taskClaim is one worker's claim on one task.
type taskClaim struct {
	key    string
	number int64
}

type claimTimer struct {
	number  int64
	session *session
	timer   *time.Timer
}

// startClaimTimer releases the task when the time limit expires.
func (d *backend) startClaimTimer(l *session, t taskClaim, after time.Duration) {
	d.claims.mu.Lock()
	defer d.claims.mu.Unlock()
	if d.claims.all == nil {
		d.claims.all = map[string]claimTimer{}
	}
	if old, ok := d.claims.all[t.key]; ok {
		if old.number > t.number {
			return
		}
		old.timer.Stop()
	}
	d.claims.all[t.key] = claimTimer{number: t.number, session: l, timer: time.AfterFunc(after, func() {
		if !d.requests.TryRLock() {
			return // the instance has exited
		}
		defer d.requests.RUnlock()
		d.claims.remove(t)
		d.drop(l, t.key, clientv3.Compare(clientv3.ModRevision(t.key), "=", t.number))
	})}
}

// extend resets a claim's timer, and reports whether the claim is still valid.
func (a *claimTable) extend(t taskClaim, after time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	l, ok := a.all[t.key]
	if !ok || l.number != t.number || l.session.expired() || !l.timer.Stop() {
		return false
	}
	l.timer.Reset(after)
	return true
}

// remove forgets a claim, and any earlier claim on the same task.
func (a *claimTable) remove(t taskClaim) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if l, ok := a.all[t.key]; ok && l.number <= t.number {
		l.timer.Stop()
		delete(a.all, t.key)
	}
}

// isFull reports whether the instance may claim no further task. It forgets the claims that have ended with their session.
func (a *claimTable) isFull() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.all) < MaxClaims {
		return false
	}
	for key, l := range a.all {
		if l.session.expired() {
			l.timer.Stop()
			delete(a.all, key)
		}
	}
	return len(a.all) >= MaxClaims
}
