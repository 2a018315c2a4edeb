package host

import (
	"testing"
	"time"
)

func TestParseStat(t *testing.T) {
	work, all, err := parseStat("cpu  10 20 30 400 50 6 7 8 0 0\ncpu0 1 2\n")
	if err != nil || work != 73 || all != 523 {
		t.Errorf("%d of %d, %v", work, all, err)
	}
	for _, bad := range []string{"", "cpu 1 2 3", "cpu a b c d e f g", "intr 1 2 3 4 5 6 7 8"} {
		if _, _, err := parseStat(bad); err == nil {
			t.Errorf("parseStat(%q) succeeded, want an error", bad)
		}
	}
}

// TestCPUUsage checks that the average starts at 0 and does not exceed 100.
func TestCPUUsage(t *testing.T) {
	var b CPUUsage
	now := time.Now()
	if n, err := b.Percent(now); n != 0 || err != nil {
		t.Fatalf("%d, %v", n, err)
	}
	b.work, b.all = 0, 0 // Sample the whole time since boot.
	n, err := b.Percent(now.Add(2 * averagingWindow))
	if err != nil || n > 100 {
		t.Errorf("%d, %v", n, err)
	}
}
