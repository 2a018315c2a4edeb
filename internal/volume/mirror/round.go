package mirror

import (
	"container/list"
	"sync"
	"time"
)

// roundEvery is how often one of the lanes to a server is pinged.
const roundEvery = 10 * time.Second

// round has the lanes to one server take turns at asking whether it is there, so that idle volumes cost nothing
// each. When one hears nothing, all ask. The zero value has none. Safe for concurrent use.
type round struct {
	mu    sync.Mutex
	lanes list.List
	timer *time.Timer
	// alarmed is when all were last told to ask.
	alarmed time.Time
}

// enter adds a lane until it leaves.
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
