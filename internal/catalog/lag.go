//go:build lag

package catalog

import (
	"math/rand/v2"
	"time"
)

// Lags reports whether this build deliberately delays updates to catalog views (make test-lag). The
// delay exposes code that wrongly expects a write to be visible in a view as soon as the write
// returns. On an idle host, the view is usually updated that quickly. Without the delay, such code
// therefore fails only about once in a hundred runs.
const Lags = true

// lag delays one view.
type lag struct{ ended time.Time }

// wait delays a catalog view's update for the first change in a burst of changes. Later changes in
// the burst are not delayed, so that the view catches up.
func (l *lag) wait() {
	const burst, longest = 2 * time.Millisecond, 120 * time.Millisecond
	if time.Since(l.ended) > burst {
		time.Sleep(rand.N(longest))
		l.ended = time.Now()
	}
}
