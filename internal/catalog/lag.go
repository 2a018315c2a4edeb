//go:build lag

package catalog

import (
	"math/rand/v2"
	"time"
)

// Lags reports whether this build deliberately delays its views (make test-lag). The delay exposes
// code that assumes a view has applied a write by the time the writer gets its response. On an idle
// host that assumption usually holds, so such code otherwise fails only about once in a hundred
// runs.
const Lags = true

// lag delays one view.
type lag struct{ ended time.Time }

// wait delays the first change of a burst. Later changes in the burst are not delayed, so that the
// view catches up.
func (l *lag) wait() {
	const burst, longest = 2 * time.Millisecond, 120 * time.Millisecond
	if time.Since(l.ended) > burst {
		time.Sleep(rand.N(longest))
		l.ended = time.Now()
	}
}
