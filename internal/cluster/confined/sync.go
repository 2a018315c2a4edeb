package confined

import (
	"context"
	"sync/atomic"
)

// sharedSync lets concurrent RPCs share one call to View.Sync on the voter. Each Sync interrupts
// the view's watch loop. If every RPC made its own Sync call, a lagging view would fall even
// further behind. The zero value is ready to use and is safe for concurrent use.
type sharedSync struct {
	latest atomic.Pointer[syncRound]
}

// syncRound is one synchronisation of the voter's view. Its "succeeded" field is valid once its
// "done" channel is closed.
type syncRound struct {
	done      chan struct{}
	succeeded bool
}

// do runs the "sync" function, or shares the result of a run that a concurrent caller starts. It
// returns nil once a run has succeeded. A run that started before do was called does not count.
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
