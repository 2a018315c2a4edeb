// Package pace limits how many requests of one caller compete for the CPUs. Go's scheduler has no priorities, so
// thousands of busy goroutines would delay the renewal of the server's lease.
//
// It does not limit the requests that wait for something else, nor their memory. Callers do that.
package pace

import (
	"context"
	"runtime"
	"sync"
	"time"
)

// Concurrency is the number of turns that one caller can have at once.
const Concurrency = 32

// Turns holds the turns of one caller. A nil Turns never makes a request wait. It is safe for concurrent use.
type Turns struct {
	taken  chan struct{}
	length time.Duration
}

// NewTurns returns turns that last for the given time at most. A caller whose requests take longer can therefore start
// Concurrency of them in that time.
func NewTurns(length time.Duration) *Turns {
	return &Turns{taken: make(chan struct{}, Concurrency), length: length}
}

// Await waits for a turn, in the order of arrival, or until ctx is done. Calling end ends the turn early.
func (t *Turns) Await(ctx context.Context) (end func(), _ error) {
	if t == nil {
		return func() {}, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	select {
	case t.taken <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if len(t.taken) > 1 {
		// Goroutines that wake each other share one time slice, and keep the scheduler from the global queue, in which
		// those wait that the network has woken. Yielding sends this request to the end of that queue.
		runtime.Gosched()
	}
	leave := sync.OnceFunc(func() { <-t.taken })
	timer := time.AfterFunc(t.length, leave)
	return func() {
		timer.Stop()
		leave()
	}, nil
}

// AllTaken reports whether Await would wait.
func (t *Turns) AllTaken() bool { return t != nil && len(t.taken) == cap(t.taken) }
