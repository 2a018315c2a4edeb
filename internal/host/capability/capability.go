// Package capability repeats failed probes for features of the host. A probe that only one package needs belongs to
// that package.
package capability

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// FirstUnprivilegedPort is the lowest port that a process can bind without CAP_NET_BIND_SERVICE.
const FirstUnprivilegedPort = 1024

// MinDelay and maxDelay are the first and the longest delay, before jitter, until a failed probe is repeated.
const MinDelay, maxDelay = 10 * time.Second, 5 * time.Minute

func delay(failures int) time.Duration {
	return backoff.Exponential{Initial: MinDelay, Max: maxDelay}.After(failures)
}

// Await repeats a probe that has just failed. It reports whether the probe succeeded before ctx was done.
func Await(ctx context.Context, probe func(context.Context) bool) bool {
	for failures := 1; backoff.Sleep(ctx, delay(failures)) == nil; failures++ {
		if probe(ctx) {
			return true
		}
	}
	return false
}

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
			retryAt = time.Now().Add(delay(attempts))
		}
		return found
	}
}

// SysResource reports whether this process has CAP_SYS_RESOURCE, which root may lack in a sandbox.
func SysResource() bool { return isEffective(unix.CAP_SYS_RESOURCE) }

// SysAdmin reports whether this process has CAP_SYS_ADMIN, which root may lack in a container.
func SysAdmin() bool { return isEffective(unix.CAP_SYS_ADMIN) }

// isEffective supports the capabilities below 32.
func isEffective(capability uint) bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&(1<<capability) != 0
}
