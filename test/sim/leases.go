package sim

import (
	"math"
	"sync"
	"time"
)

// renewals holds the lease renewal statistics of all servers. It is safe for concurrent use.
type renewals struct {
	mu    sync.Mutex
	late  int
	least time.Duration
}

// note records a lease renewal. The argument is the time that remained until the server's lease
// deadline when the renewal arrived.
func (r *renewals) note(left time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.least = min(r.least, left); left <= 0 {
		r.late++
	}
}

// Lapses returns how often a server that was not killed has missed its lease deadline.
func (w *World) Lapses() int {
	w.renewals.mu.Lock()
	defer w.renewals.mu.Unlock()
	n := w.renewals.late
	for _, s := range w.servers {
		if s.until.Load() != 0 && !s.leased() {
			n++
		}
	}
	return n
}

// Margin returns the least time that was left until a lease's deadline when the lease was renewed.
// It covers all renewals since the previous call to Margin. The result is negative if a renewal
// missed its deadline. The first call only starts the measurement.
func (w *World) Margin() time.Duration {
	w.renewals.mu.Lock()
	defer w.renewals.mu.Unlock()
	least := w.renewals.least
	w.renewals.least = math.MaxInt64
	return least
}
