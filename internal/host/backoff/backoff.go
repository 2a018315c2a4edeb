// Package backoff says how long to wait before something that failed is tried again.
//
// What lives here: pauses that grow, and differ by chance, so that many who failed at
// once do not all come back at once; and those of loops that look at something all the time.
// What must not: the trying; each loop that tries again has its own reasons to stop.
package backoff

import (
	"context"
	"math/rand/v2"
	"time"
)

// Pauses double from First to Longest. Each is up to a quarter shorter, by chance.
type Pauses struct{ First, Longest time.Duration }

// After is the pause after so many failures in a row, of which there is at least one.
func (p Pauses) After(failures int) time.Duration {
	pause := p.First
	for range failures - 1 {
		if pause >= p.Longest {
			break
		}
		pause *= 2
	}
	pause = min(pause, p.Longest)
	return pause - rand.N(pause/4+1)
}

// Wait waits for the pause after so many failures in a row, or until ctx ends, whose
// error it returns.
func (p Pauses) Wait(ctx context.Context, failures int) error {
	return Sleep(ctx, p.After(failures))
}

// Sleep waits for so long, or until ctx ends, whose error it returns.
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

// OnBeat is the pause, of interval at most, until the clock shows a multiple of that. Loops that pause
// so wake the process together: to wake it costs an idle server more than all that they do.
func OnBeat(interval time.Duration) time.Duration {
	now := time.Now()
	return now.Truncate(interval).Add(interval).Sub(now)
}
