package recovery

import (
	"testing"
	"time"
)

// TestSuperfluous keeps the newest copies, then one a day, within bounds.
func TestSuperfluous(t *testing.T) {
	start := time.Date(2026, 3, 31, 23, 0, 0, 0, time.UTC)
	var all []storedCopy
	for i := range 24 * 14 {
		all = append(all, storedCopy{size: 1 << 20, head: CopyHead{Taken: start.Add(-time.Duration(i) * time.Hour)}})
	}
	if kept := len(all) - len(superfluous(all)); kept != keptHourly+keptDaily-1 {
		t.Errorf("%d are kept", kept)
	}
	for i := range all {
		all[i].size = keptBytes
	}
	if kept := len(all) - len(superfluous(all)); kept != 2 {
		t.Errorf("%d large ones are kept", kept)
	}
}
