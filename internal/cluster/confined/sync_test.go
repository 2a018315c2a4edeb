package confined

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

func TestSharedSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const late = 10
		var shared sharedSync
		outcomes, results := make(chan error), make(chan error, 1+late)
		start := func() {
			go func() { results <- shared.do(t.Context(), func(context.Context) error { return <-outcomes }) }()
			synctest.Wait()
		}
		for range 1 + late {
			start()
		}
		for _, round := range []struct {
			name    string
			outcome error
			returns int
		}{
			{"a round does not serve callers that came after its start", nil, 1},
			{"a failure reaches only the caller that ran the round", errors.New("timeout"), 1},
			{"one round serves all waiting callers", nil, late - 1},
		} {
			outcomes <- round.outcome
			synctest.Wait()
			if len(results) != round.returns {
				t.Errorf("%s: %d calls returned, want %d", round.name, len(results), round.returns)
			}
			for len(results) > 0 {
				if err := <-results; !errors.Is(err, round.outcome) {
					t.Errorf("%s: got %v, want %v", round.name, err, round.outcome)
				}
			}
		}
	})
}
