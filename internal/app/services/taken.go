package services

import (
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// claimTable tracks the tasks that an instance has claimed, and their time limits. If this process
// exits, the tasks are released when the instance's session expires.
type takenTasks struct {
	mu  sync.Mutex
	all map[turn]limit
}

// taskClaim is one worker's claim on one task.
type turn struct {
	sign   string
	number int64
}

type limit struct {
	life *life
	end  *time.Timer
}

// startClaimTimer releases the task when the time limit expires.
func (d *desk) limitTurn(l *life, t turn, after time.Duration) {
	d.taken.mu.Lock()
	defer d.taken.mu.Unlock()
	if d.taken.all == nil {
		d.taken.all = map[turn]limit{}
	}
	d.taken.all[t] = limit{life: l, end: time.AfterFunc(after, func() {
		if !d.requests.TryRLock() {
			return // the instance has exited
		}
		defer d.requests.RUnlock()
		d.taken.end(t)
		d.drop(l, t.sign, clientv3.Compare(clientv3.ModRevision(t.sign), "=", t.number))
	})}
}

// extend resets a claim's timer, and reports whether the claim is still valid.
func (a *takenTasks) prolong(t turn, after time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	l, ok := a.all[t]
	if !ok || l.life.isOver() || !l.end.Stop() {
		return false
	}
	l.end.Reset(after)
	return true
}

func (a *takenTasks) end(t turn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if l, ok := a.all[t]; ok {
		l.end.Stop()
		delete(a.all, t)
	}
}
