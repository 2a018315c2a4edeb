package sim

import (
	"math"
	"sync"
	"time"
)

// renewals is how those of all servers went. Safe for concurrent use.
type renewals struct {
	mu    sync.Mutex
	late  int
	least time.Duration
}

// note takes one that came when so much was left of the server's right to run guests.
func (r *renewals) note(left time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.least = min(r.least, left); left <= 0 {
		r.late++
	}
}

// Lapses counts how often a server that was not killed has lost its right to run guests.
func (w *World) Lapses() int {
	w.renewals.mu.Lock()
	defer w.renewals.mu.Unlock()
	n := w.renewals.late
	for _, s := range w.servers {
		if s.until.Load() != 0 && !s.mayRun() {
			n++
		}
	}
	return n
}

// Margin is the least that was left of that right at any renewal since it was called last; below 0 after a lapse.
// The first call only begins to count.
func (w *World) Margin() time.Duration {
	w.renewals.mu.Lock()
	defer w.renewals.mu.Unlock()
	least := w.renewals.least
	w.renewals.least = math.MaxInt64
	return least
}
