package confined

import (
	"context"
	"sync/atomic"
)

// sharedSync lets concurrent calls share one synchronisation of the voter's view. Each
// synchronisation interrupts the view's watch loop, so one per call would make a view that lags
// fall further behind. The zero value is ready, and safe for concurrent use.
type sharedSync struct {
	latest atomic.Pointer[syncRound]
}

// syncRound is one synchronisation. succeeded is valid once done is closed.
type syncRound struct {
	done      chan struct{}
	succeeded bool
}

// do runs the sync function, or waits for a concurrent caller's run of it. It returns nil once a
// run has succeeded that started after do was called.
func (s *sharedSync) do(ctx context.Context, sync func(context.Context) error) error {
	// Do not rely on a synchronisation that has already started, because it may miss a write that
	// this caller has seen.
	tooEarly := s.latest.Load()
	for round := tooEarly; ; round = s.latest.Load() {
		if round != nil {
			select {
			case <-round.done:
			case <-ctx.Done():
				return ctx.Err()
			}
			if round != tooEarly && round.succeeded {
				return nil
			}
		}
		own := &syncRound{done: make(chan struct{})}
		if s.latest.CompareAndSwap(round, own) {
			err := sync(ctx)
			own.succeeded = err == nil
			close(own.done)
			return err
		}
	}
}
