package recovery

import (
	"slices"
	"testing"
	"time"
)

// TestSelectForPruning checks that the newest backups and one per day are kept, within the size
// limit.
func TestSelectForPruning(t *testing.T) {
	start := time.Date(2026, 3, 31, 23, 0, 0, 0, time.UTC)
	var all []storedBackup
	for i := range 24 * 14 {
		all = append(all, storedBackup{size: 1 << 20, head: CopyHead{Taken: start.Add(-time.Duration(i) * time.Hour)}})
	}
	if kept := len(all) - len(selectForPruning(all)); kept != keptHourly+keptDaily-1 {
		t.Errorf("kept %d backups", kept)
	}
	burst := append(slices.Repeat(all[:1], 100), all...)
	if kept := len(burst) - len(selectForPruning(burst)); kept != keptRecent+keptHourly-1+keptDaily-1 {
		t.Errorf("kept %d backups after a burst", kept)
	}
	for i := range all {
		all[i].size = keptBytes
	}
	if kept := len(all) - len(selectForPruning(all)); kept != 2 {
		t.Errorf("kept %d large backups, want 2", kept)
	}
}
