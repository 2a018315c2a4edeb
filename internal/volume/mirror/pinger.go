package mirror

import (
	"container/list"
	"sync"
	"time"
)

// idlePingInterval is how often one of the connections to a server is pinged.
const idlePingInterval = 10 * time.Second

// idlePinger pings the connections to one server in rotation, so that idle volumes have no
// per-volume cost. When one connection times out, it pings all of them. The zero value is ready to
// use. It is safe for concurrent use.
type idlePinger struct {
	mu    sync.Mutex
	conns list.List
	timer *time.Timer
	// lastPingAll is when all connections were last pinged together.
	lastPingAll time.Time
}

// add registers a connection and returns a function that removes it.
func (r *idlePinger) add(l *replicaConn) (leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conns.Len() == 0 {
		r.timer = time.AfterFunc(idlePingInterval, r.next)
	}
	e := r.conns.PushBack(l)
	return func() {
		timedOut := l.timedOut()
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.conns.Remove(e); r.conns.Len() == 0 {
			r.timer.Stop()
		}
		if timedOut && time.Since(r.lastPingAll) > responseTimeout {
			r.lastPingAll = time.Now()
			for e := r.conns.Front(); e != nil; e = e.Next() {
				e.Value.(*replicaConn).probe()
			}
		}
	}
}

func (r *idlePinger) next() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if e := r.conns.Front(); e != nil {
		e.Value.(*replicaConn).probe()
		r.conns.MoveToBack(e)
		r.timer.Reset(idlePingInterval)
	}
}
