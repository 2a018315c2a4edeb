package capability

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyFailuresExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var present bool
		var probes int
		has := Cache(func() bool {
			probes++
			return present
		})
		for i, step := range []struct {
			wait          time.Duration
			present, want bool
			probes        int
		}{
			{0, false, false, 1},
			{MinDelay, false, false, 2},
			{MinDelay, true, false, 2},
			{MinDelay, true, true, 3},
			{maxDelay, false, true, 3},
		} {
			time.Sleep(step.wait)
			present = step.present
			if got := has(); got != step.want || probes != step.probes {
				t.Errorf("step %d: got %v after %d probes, want %v after %d", i, got, probes, step.want, step.probes)
			}
		}
	})
}
