// Package capability caches the result of a probe for a feature of the host. The probes themselves belong to the
// packages that use the features.
package capability

import (
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// MinDelay and maxDelay bound the time until a failed probe is repeated.
const MinDelay, maxDelay = 10 * time.Second, 5 * time.Minute

// Cache returns a function that reports whether probe has succeeded. A success is final. A failure expires after a
// growing delay, because its cause may pass: an operator may install a kernel module, or memory may become free.
// The function is safe for concurrent use, and runs one probe at a time.
func Cache(probe func() bool) func() bool {
	var (
		mu       sync.Mutex
		found    bool
		attempts int
		retryAt  time.Time
	)
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		if !found && !time.Now().Before(retryAt) {
			found = probe()
			attempts++
			retryAt = time.Now().Add(backoff.Exponential{Initial: MinDelay, Max: maxDelay}.After(attempts))
		}
		return found
	}
}
