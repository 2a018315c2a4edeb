//go:build lag

package catalog

import (
	"math/rand/v2"
	"time"
)

// Lags reports whether this build holds its views back on purpose (make test-lag). On an idle host a view has a
// change before its writer has the answer, so code that relies on that fails only once in a hundred runs.
const Lags = true

// lag holds one view back.
type lag struct{ ended time.Time }

// wait holds back the first change of a burst. The rest passes, so that the view catches up.
func (l *lag) wait() {
	const burst, longest = 2 * time.Millisecond, 120 * time.Millisecond
	if time.Since(l.ended) > burst {
		time.Sleep(rand.N(longest))
		l.ended = time.Now()
	}
}
