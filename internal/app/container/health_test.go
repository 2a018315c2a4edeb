package container

import (
	"testing"
	"time"
)

func TestHealthTracker(t *testing.T) {
	// There is one probe per second: + succeeds, - fails, and ! fails and exhausts the retries.
	for _, probes := range []string{"-----!--", "---+-+-+", "+-!-+-!"} {
		tracker := newHealthTracker(Health{Retries: 2, StartPeriod: 4 * time.Second})
		for i, result := range probes {
			if got := tracker.record(result == '+', time.Duration(i)*time.Second); got != (result == '!') {
				t.Errorf("%s: probe %d: failed = %v", probes, i, got)
			}
		}
	}
}

func TestProbeIntervals(t *testing.T) {
	tracker := newHealthTracker(Health{Every: time.Minute, StartPeriod: time.Hour, StartInterval: time.Second})
	starting, late := tracker.pause(0), tracker.pause(time.Hour)
	tracker.record(true, 0)
	if passed := tracker.pause(0); starting != time.Second || late != time.Minute || passed != time.Minute {
		t.Errorf("pause = %v while starting, %v after the start period, %v after a success", starting, late, passed)
	}
}
