package bus

import (
	"context"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestIdleBrokerStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int32
		r := NewRouter(RouterOptions{Log: slog.New(slog.DiscardHandler), RunBroker: func(ctx context.Context, _ *os.File, _ *slog.Logger) error {
			running.Add(1)
			defer running.Add(-1)
			<-ctx.Done()
			return nil
		}})
		defer r.Close()
		expect := func(after time.Duration, want int32) {
			t.Helper()
			time.Sleep(after)
			if synctest.Wait(); running.Load() != want {
				t.Fatalf("%d brokers are running, want %d", running.Load(), want)
			}
		}
		for range 2 { // The broker starts again after it has stopped.
			first, _ := r.brokers.acquire("p")
			r.brokers.release(first)
			expect(brokerIdleTimeout/2, 1)
			second, _ := r.brokers.acquire("p")
			expect(2*brokerIdleTimeout, 1)
			r.brokers.release(second)
			expect(brokerIdleTimeout, 0)
		}
	})
}
