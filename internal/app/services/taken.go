package services

import (
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// takenTasks are those that a copy works on, and how long it may. Should this process end,
// others get them when the copy's life is over.
type takenTasks struct {
	mu  sync.Mutex
	all map[turn]limit
}

// turn is one taker's work on one task.
type turn struct {
	sign   string
	number int64
}

type limit struct {
	life *life
	end  *time.Timer
}

// limitTurn has others get the task when the time is over.
func (d *desk) limitTurn(l *life, t turn, after time.Duration) {
	d.taken.mu.Lock()
	defer d.taken.mu.Unlock()
	if d.taken.all == nil {
		d.taken.all = map[turn]limit{}
	}
	d.taken.all[t] = limit{life: l, end: time.AfterFunc(after, func() {
		if !d.requests.TryRLock() {
			return // the copy has ended
		}
		defer d.requests.RUnlock()
		d.taken.end(t)
		d.drop(l, t.sign, clientv3.Compare(clientv3.ModRevision(t.sign), "=", t.number))
	})}
}

// prolong reports whether it is still that taker's turn.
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
