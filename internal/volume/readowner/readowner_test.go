package readowner

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var losses atomic.Int32
		turn := New(func() { losses.Add(1) })
		for range 100 {
			mark := turn.Begin()
			time.Sleep(stuckAfter * 3 / 4)
			if !turn.End(mark) {
				t.Fatal("lost ownership although the operation finished in time")
			}
		}
		for range 2 {
			mark := turn.Begin()
			time.Sleep(10 * stuckAfter)
			if turn.End(mark) {
				t.Error("kept ownership although the operation was stuck")
			}
		}
		if n := losses.Load(); n != 2 {
			t.Errorf("lost ownership %d times, want 2", n)
		}
		time.Sleep(10 * stuckAfter)
		if turn.watching.Load() {
			t.Error("timer is still running while idle")
		}
		// The next operation restarts the timer.
		mark := turn.Begin()
		time.Sleep(10 * stuckAfter)
		if turn.End(mark) {
			t.Error("kept ownership although the operation after an idle period was stuck")
		}
		turn.Stop()
	})
}
