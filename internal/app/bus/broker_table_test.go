package bus

import (
	"context"
	"log/slog"
	"os"
	"sync"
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

func TestConnectionsToAStalledBrokerFail(t *testing.T) {
	stalled := func(ctx context.Context, _ *os.File, _ *slog.Logger) error { <-ctx.Done(); return nil }
	table := &brokerTable{run: stalled, log: slog.New(slog.DiscardHandler), byProject: map[string]*runningBroker{}}
	defer table.close()
	open := func(ctx context.Context, timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		conn, release, err := table.open(ctx, Client{Account: "web"})
		if err == nil {
			release()
			_ = conn.Close()
		}
		return err
	}
	for open(t.Context(), 100*time.Millisecond) == nil { // This fills the queue of the control socket.
	}
	// Later attempts must not extend the wait of the first.
	first := make(chan error, 1)
	go func() { first <- open(t.Context(), time.Second) }()
	ctx, cancel := context.WithCancel(t.Context())
	var later sync.WaitGroup
	defer later.Wait()
	defer table.close()
	defer cancel()
	for {
		select {
		case err := <-first:
			if err == nil {
				t.Error("the connection was accepted")
			}
			return
		case <-time.After(500 * time.Millisecond):
			later.Go(func() { _ = open(ctx, time.Minute) })
		}
	}
}
