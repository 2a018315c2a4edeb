package host

import (
	"testing"
	"time"
)

// A workload that saturates two CPUs shows its full usage immediately, and its average decays once
// it is idle.
func TestWorkloadCPU(t *testing.T) {
	var w WorkloadCPU
	now, used := time.Now(), time.Hour
	sample := func(passed, worked time.Duration) (uint32, bool) {
		now, used = now.Add(passed), used+worked
		percent, known := w.Percent(now, map[string]time.Duration{"a": used})["a"]
		return percent, known
	}
	if _, known := sample(0, 0); known {
		t.Error("usage reported after the first sample")
	}
	for range 3 {
		if got, _ := sample(5*time.Second, 10*time.Second); got != 200 {
			t.Errorf("busy: %d%%, want 200%%", got)
		}
	}
	if got, _ := sample(15*time.Second, 0); got != 100 {
		t.Errorf("idle half the time: %d%%, want 100%%", got)
	}
	if got, _ := sample(2*averagingWindow, 0); got != 0 {
		t.Errorf("idle for a long time: %d%%, want 0%%", got)
	}
	used = 0
	if _, known := sample(time.Second, time.Second); known {
		t.Error("usage reported after the first sample of a restarted workload")
	}
}
