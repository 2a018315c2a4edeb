//go:build lag

package catalog

import (
	"math/rand/v2"
	"time"
)

// Lags reports whether this build deliberately delays its views (make test-lag). On an idle host a
// view sees a change before the writer gets its response, so code that wrongly relies on that order
// fails only about once in a hundred runs.
const Lags = true

// lag delays one view.
type lag struct{ ended time.Time }

// wait delays the first change of a burst. The rest pass through, so that the view catches up.
func (l *lag) wait() {
	const burst, longest = 2 * time.Millisecond, 120 * time.Millisecond
	if time.Since(l.ended) > burst {
		time.Sleep(rand.N(longest))
		l.ended = time.Now()
	}
}
