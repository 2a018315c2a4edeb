package pace

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A goroutine that has yielded waits in the same queue as one that the network has woken.
func TestBusyCallerDoesNotStarveOtherGoroutines(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const requests = 16 * Concurrency
	turns := NewTurns(time.Hour)
	ctx, cancel := context.WithCancel(t.Context())
	held, _ := turns.Await(ctx)
	defer held()
	var served atomic.Int64
	var flood sync.WaitGroup
	defer flood.Wait()
	defer cancel()
	for range requests {
		flood.Go(func() {
			for end, err := turns.Await(ctx); err == nil; end, err = turns.Await(ctx) {
				served.Add(1)
				end()
			}
		})
	}
	for range 10 {
		before := served.Load()
		runtime.Gosched()
		if n := served.Load() - before; n > 4*requests {
			t.Fatalf("%d requests have overtaken a runnable goroutine", n)
		}
	}
}
