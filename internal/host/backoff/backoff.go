// Package backoff computes retry delays.
//
// It provides exponential backoff with jitter, so that clients that fail together do not retry
// together, and aligned delays for polling loops. The retry loops themselves belong to the callers,
// because each has its own termination conditions.
package backoff

import (
	"context"
	"errors"
	"math/rand/v2"
	"syscall"
	"time"
)

// Exponential is a backoff policy whose delay doubles from Initial up to Max. Jitter shortens each
// delay by up to 25%.
type Exponential struct{ Initial, Max time.Duration }

// After returns the delay after the given number of consecutive failures, which must be at least 1.
func (p Exponential) After(failures int) time.Duration {
	pause := p.Initial
	for range failures - 1 {
		if pause >= p.Max {
			break
		}
		pause *= 2
	}
	pause = min(pause, p.Max)
	return pause - rand.N(pause/4+1)
}

// Wait sleeps for the delay that follows the given number of consecutive failures. It returns
// ctx.Err() if ctx is done first.
func (p Exponential) Wait(ctx context.Context, failures int) error {
	return Sleep(ctx, p.After(failures))
}

// Sleep sleeps for d. It returns ctx.Err() if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// AcceptPause is the delay after a failure to accept a connection. It is for the loops that report such failures, and
// therefore cannot use Accept.
const AcceptPause = 100 * time.Millisecond

// Accept calls a listener's accept function again while it fails with a system error, which usually means that too many
// files are open. It returns any other error, such as that of a closed listener.
func Accept[C any](accept func() (C, error)) (C, error) {
	for {
		conn, err := accept()
		if _, temporary := errors.AsType[syscall.Errno](err); !temporary {
			return conn, err
		}
		time.Sleep(AcceptPause)
	}
}

// UntilNextTick returns the time until the clock reaches the next multiple of interval, which is at
// most interval. Polling loops use it to coalesce their wakeups: on an idle server, waking the
// process costs more than the work of all the loops.
func UntilNextTick(interval time.Duration) time.Duration {
	now := time.Now()
	return now.Truncate(interval).Add(interval).Sub(now)
}
