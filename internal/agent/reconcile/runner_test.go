package reconcile

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestCostlyJobThatKeepsFailingRunsRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rn := NewRunner(Env{Now: time.Now, Tick: time.Second, Log: slog.New(slog.DiscardHandler)})
		var busy time.Duration
		j := Job{Costly: true, Run: func(context.Context) error {
			time.Sleep(time.Minute)
			busy += time.Minute
			return errors.New("damaged")
		}}
		const period = 10 * time.Hour
		for began := time.Now(); time.Since(began) < period; time.Sleep(time.Second) {
			rn.mu.Lock()
			rn.execute(t.Context(), &Plan{Now: time.Now(), jobs: map[string]Job{"image": j}})
			rn.mu.Unlock()
			rn.Wait()
		}
		if busy > period/10 || busy < period/30 {
			t.Errorf("the job ran for %v of %v", busy, period)
		}
	})
}
