package mirror

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestBarrier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Barrier{Timeout: time.Second}
		met := make(chan error, 8)
		arrive := func(ctx context.Context, name string, size int) {
			go func() { met <- m.Meet(ctx, name, size) }()
			synctest.Wait()
		}
		ctx := t.Context()

		arrive(ctx, "a", 2)
		arrive(ctx, "b", 2)
		if len(met) != 0 {
			t.Fatal("a single participant passed the barrier")
		}
		arrive(ctx, "a", 2)
		for range 2 {
			if err := <-met; err != nil {
				t.Errorf("two of two: %v", err)
			}
		}
		time.Sleep(2 * time.Second)
		if err := <-met; err == nil {
			t.Error("barrier opened for one of two participants")
		}

		// A participant that has left does not count for later arrivals.
		ended, end := context.WithCancelCause(ctx)
		arrive(ended, "c", 2)
		end(errors.New("the attachment ended"))
		if err := <-met; err == nil {
			t.Error("a canceled participant passed the barrier")
		}
		arrive(ctx, "c", 2)
		if len(met) != 0 {
			t.Error("barrier counted a participant that had left")
		}
		arrive(ctx, "c", 2)
		for range 2 {
			if err := <-met; err != nil {
				t.Errorf("two of two again: %v", err)
			}
		}
	})
}

// If volumes time out at the barrier and retry, JoinSnapshot joins the new attempt.
func TestJoinSnapshotAfterRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Barrier{Timeout: time.Second}
		stopped, done := false, make(chan error, 1)
		go func() {
			done <- m.JoinSnapshot(t.Context(), "g", 2, func(context.Context) error { stopped = true; return nil })
		}()
		met := make(chan error, 8)
		arrive := func(where string) {
			go func() { met <- m.Meet(t.Context(), "g/"+where, 3) }()
			synctest.Wait()
		}
		arrive(barrierReady)
		if err := <-met; err == nil {
			t.Fatal("barrier opened for one of two participants")
		}
		for _, where := range []string{barrierReady, barrierPaused} {
			arrive(where)
			arrive(where)
			for range 2 {
				if err := <-met; err != nil {
					t.Errorf("%s: %v", where, err)
				}
			}
		}
		if err := <-done; err != nil || !stopped {
			t.Errorf("JoinSnapshot: %v, stopped: %v", err, stopped)
		}
		if err := m.JoinSnapshot(t.Context(), "nobody", 1, nil); err == nil || len(m.groups) != 0 {
			t.Errorf("without volumes: error %v, %d barriers left", err, len(m.groups))
		}
	})
}
