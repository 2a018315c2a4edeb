package disks

import (
	"testing"
	"time"
)

// A hung disk is detected whatever the cause, and a busy disk is not mistaken for one.
func TestHangDetection(t *testing.T) {
	const soon = stallTime + probeTimeout
	steady := func(s diskSample) func(time.Duration) diskSample {
		return func(time.Duration) diskSample { return s }
	}
	idle := counters{known: true}
	for name, c := range map[string]struct {
		sees  func(at time.Duration) diskSample
		hangs time.Duration
		mute  bool // the kernel's counters never change
	}{
		"device completes no requests":  {steady(diskSample{counters: counters{known: true, inFlight: 5}}), soon, false},
		"file system blocks writes":     {steady(diskSample{counters: idle, hasWaiters: true}), soon, false},
		"busy with statistics disabled": {steady(diskSample{counters: idle, hasWaiters: true}), probeTimeoutNoStats, true},
		"writes blocked while reads complete": {func(at time.Duration) diskSample {
			return diskSample{counters: counters{known: true, completed: uint64(at), inFlight: 2}, hasWaiters: true}
		}, soon, false},
		"busy": {func(at time.Duration) diskSample {
			done := uint64(at / time.Second)
			return diskSample{counters: counters{known: true, completed: done, written: done, inFlight: 5}, hasWaiters: true}
		}, probeTimeoutNoStats, false},
		"intermittent waiters": {func(at time.Duration) diskSample {
			return diskSample{counters: idle, hasWaiters: at%time.Second != 0}
		}, probeTimeoutNoStats, false},
		"only the probe hangs":        {steady(diskSample{counters: idle}), probeTimeoutNoStats, false},
		"no statistics":               {steady(diskSample{}), probeTimeoutNoStats, false},
		"no statistics, with waiters": {steady(diskSample{hasWaiters: true}), probeTimeoutNoStats, false},
	} {
		t.Run(name, func(t *testing.T) {
			var w diskWatch
			now := time.Now()
			w.observe(now, c.sees(0))
			w.begin()
			if !c.mute {
				w.observe(now, diskSample{counters: counters{known: true, written: 1}})
				w.observe(now, c.sees(0))
			}
			w.end() // The previous probe has just succeeded.
			tried := time.Duration(-1)
			for at := diskTick; ; at += diskTick {
				w.observe(now.Add(at), c.sees(at))
				if w.due() {
					w.begin()
					tried = at
				}
				if !w.hangs() {
					continue
				}
				if c.hangs == probeTimeoutNoStats && at-tried != probeTimeoutNoStats || c.hangs == soon && at > soon+diskTick {
					t.Errorf("hang detected after %s; probe started after %s", at, tried)
				}
				return
			}
		})
	}
}

// A stall of this process is not blamed on the disk.
func TestProcessStallIsNotDiskHang(t *testing.T) {
	var w diskWatch
	owing := diskSample{counters: counters{known: true, inFlight: 1}, hasWaiters: true}
	now := time.Now()
	w.observe(now, owing)
	w.begin()
	w.observe(now.Add(time.Hour), owing)
	if w.hangs() {
		t.Error("disk reported as hung after a single sample")
	}
}

func FuzzCounters(f *testing.F) {
	f.Add("1 0 8 0 2 0 8 0 3 0 0 4 0 0 0 5 0")
	f.Fuzz(func(_ *testing.T, s string) { parseCounters(s) })
}

func TestCounters(t *testing.T) {
	for text, want := range map[string]counters{
		"    1 0 8 0 2 0 8 0 3 7 0 4 0 0 0 5 0\n": {true, 12, 2, 3, 7 * time.Millisecond},
		"1 0 8 0 2 0 8 0 3 0 0":                   {true, 3, 2, 3, 0},
		"1 2 3 4":                                 {},
		"1 0 8 0 2 x 8 0 3 0 0":                   {},
	} {
		if got := parseCounters(text); got != want {
			t.Errorf("%q: %v", text, got)
		}
	}
}
