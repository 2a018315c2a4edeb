package backupjob

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/control/ops"
)

func TestRetry(t *testing.T) {
	outage := ops.Errorf(ops.ReasonNoQuorum, "no quorum")
	for name, tc := range map[string]struct {
		err      error
		failures int
		duration time.Duration // of each call
		succeeds bool
	}{
		"short outage":        {outage, 10, 0, true},
		"long outage":         {outage, 1000, 0, false},
		"outages hours apart": {outage, maxOutages, time.Hour, true},
		"always fails late":   {outage, maxOutages + 1, time.Hour, false},
		"permanent error":     {ops.Invalidf("invalid"), 1, 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			err := new(job).retry(t.Context(), func(context.Context) error {
				time.Sleep(tc.duration)
				if calls++; calls <= tc.failures {
					return tc.err
				}
				return nil
			})
			if (err == nil) != tc.succeeds {
				t.Errorf("%s: got %v after %d calls, want success = %v", name, err, calls, tc.succeeds)
			}
		})
	}
}
