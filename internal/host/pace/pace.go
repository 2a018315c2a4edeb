// Package pace limits how many requests of one caller compete for the CPUs. Go's scheduler has no priorities, so
// thousands of busy goroutines would delay the renewal of the server's lease.
//
// It does not limit the requests that wait for something else, nor their memory. Callers do that.
package pace

import (
	"cmp"
	"context"
	"runtime"
	"sync"
	"time"
)

// Concurrency is the number of turns that one caller can have at once.
const Concurrency = 32

// Turns holds the turns of one caller. It is safe for concurrent use.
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
func (t *Turns) Await(ctx context.Context) (end func(), _ error) { return t.await(ctx, func() {}) }

// await calls ended when the turn has ended, unless it returns an error.
func (t *Turns) await(ctx context.Context, ended func()) (end func(), _ error) {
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
	leave := sync.OnceFunc(func() {
		<-t.taken
		ended()
	})
	timer := time.AfterFunc(t.length, leave)
	return func() {
		timer.Stop()
		leave()
	}, nil
}

// AllTaken reports whether Await would wait.
func (t *Turns) AllTaken() bool { return len(t.taken) == cap(t.taken) }

// Callers holds the turns of any number of callers. It remembers a caller only while that caller has a turn or waits
// for one. The zero value is ready to use, and is safe for concurrent use.
type Callers struct {
	// Limit replaces Concurrency, unless it is 0. It must not change after the first call.
	Limit int

	mu     sync.Mutex
	active map[string]*caller
}

type caller struct {
	*Turns
	requests int
}

// Await is like [Turns.Await], for the named caller. All calls must pass the same length.
func (c *Callers) Await(ctx context.Context, name string, length time.Duration) (end func(), err error) {
	leave := func() { c.count(name, length, -1) }
	if end, err = c.count(name, length, 1).await(ctx, leave); err != nil {
		leave()
	}
	return end, err
}

// count adds n to the number of a caller's requests.
func (c *Callers) count(name string, length time.Duration, n int) *Turns {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.active == nil {
		c.active = map[string]*caller{}
	}
	if c.active[name] == nil {
		c.active[name] = &caller{Turns: &Turns{taken: make(chan struct{}, cmp.Or(c.Limit, Concurrency)), length: length}}
	}
	entry := c.active[name]
	if entry.requests += n; entry.requests == 0 {
		delete(c.active, name)
	}
	return entry.Turns
}
