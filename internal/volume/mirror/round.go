package mirror

import (
	"container/list"
	"sync"
	"time"
)

// idlePingInterval is how often one of the connections to a server is pinged.
const roundEvery = 10 * time.Second

// idlePinger pings the connections to one server in rotation, so that idle volumes have no
// per-volume cost. When one connection times out, it pings all of them. The zero value is ready to
// use. It is safe for concurrent use.
type round struct {
	mu    sync.Mutex
	lanes list.List
	timer *time.Timer
	// lastPingAll is when all connections were last pinged together.
	alarmed time.Time
}

// add registers a connection and returns a function that removes it.
func (r *round) enter(l *lane) (leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lanes.Len() == 0 {
		r.timer = time.AfterFunc(roundEvery, r.next)
	}
	e := r.lanes.PushBack(l)
	return func() {
		silent := l.silent()
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.lanes.Remove(e); r.lanes.Len() == 0 {
			r.timer.Stop()
		}
		if silent && time.Since(r.alarmed) > silence {
			r.alarmed = time.Now()
			for e := r.lanes.Front(); e != nil; e = e.Next() {
				e.Value.(*lane).wake()
			}
		}
	}
}

func (r *round) next() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e := r.lanes.Front(); e != nil {
		e.Value.(*lane).wake()
		r.lanes.MoveToBack(e)
		r.timer.Reset(roundEvery)
	}
}
