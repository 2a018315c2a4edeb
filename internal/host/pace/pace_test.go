package pace

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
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

func TestCallersAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var callers Callers
		end, _ := callers.Await(t.Context(), "ends its turn", time.Hour)
		end()
		for range Concurrency {
			_, _ = callers.Await(t.Context(), "overruns its turns", time.Minute)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := callers.Await(ctx, "overruns its turns", time.Minute); err == nil {
			t.Error("a caller got a turn too many")
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(callers.active) != 0 {
			t.Errorf("still remembered: %v", callers.active)
		}
	})
}
