package balance

import (
	"testing"
)

// Empty thin volumes leave the used disk space equal. Moving them improves the allocated space.
func TestMoveNamesImprovedQuantity(t *testing.T) {
	w := newTestCluster()
	a := w.server("a", "")
	w.server("b", "")
	for _, name := range []string{"v1", "v2", "v3", "v4"} {
		w.volume(name, 100*gib, "a").Epoch = 0
	}
	a.Used.DiskBytes = 0
	moves, scores := Forecast(w.ledger(), 1, all(1))
	if before := Score(w.ledger().Loads()); len(moves[0]) != 1 || scores[0] >= before {
		t.Fatalf("moves %v change the score from %.1f to %.1f", moves, before, scores[0])
	}
	if e := moves[0][0].Effect; e.Quantity != "disk_allocated" || e.FromAfter-e.ToAfter >= e.FromBefore-e.ToBefore {
		t.Errorf("effect = %+v", e)
	}
}
