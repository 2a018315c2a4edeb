package disks

import (
	"testing"
	"time"
)

// A hung disk is detected whatever the cause, and a busy disk is not mistaken for one.
func TestDiskThatHangs(t *testing.T) {
	const soon = standsStill + tryTakes
	steady := func(s diskSeen) func(time.Duration) diskSeen {
		return func(time.Duration) diskSeen { return s }
	}
	idle := counters{known: true}
	for name, c := range map[string]struct {
		sees  func(at time.Duration) diskSeen
		hangs time.Duration
		mute  bool // the kernel's counters never change
	}{
		"device completes no requests":  {steady(diskSeen{counters: counters{known: true, underWay: 5}}), soon, false},
		"file system blocks writes":     {steady(diskSeen{counters: idle, owes: true}), soon, false},
		"busy with statistics disabled": {steady(diskSeen{counters: idle, owes: true}), tryTakesAlone, true},
		"writes blocked while reads complete": {func(at time.Duration) diskSeen {
			return diskSeen{counters: counters{known: true, completed: uint64(at), underWay: 2}, owes: true}
		}, soon, false},
		"busy": {func(at time.Duration) diskSeen {
			done := uint64(at / time.Second)
			return diskSeen{counters: counters{known: true, completed: done, written: done, underWay: 5}, owes: true}
		}, tryTakesAlone, false},
		"intermittent waiters": {func(at time.Duration) diskSeen {
			return diskSeen{counters: idle, owes: at%time.Second != 0}
		}, tryTakesAlone, false},
		"only the probe hangs":        {steady(diskSeen{counters: idle}), tryTakesAlone, false},
		"no statistics":               {steady(diskSeen{}), tryTakesAlone, false},
		"no statistics, with waiters": {steady(diskSeen{owes: true}), tryTakesAlone, false},
	} {
		t.Run(name, func(t *testing.T) {
			var w diskWatch
			now := time.Now()
			w.see(now, c.sees(0))
			w.begin()
			if !c.mute {
				w.see(now, diskSeen{counters: counters{known: true, written: 1}})
				w.see(now, c.sees(0))
			}
			w.end() // The previous probe has just succeeded.
			tried := time.Duration(-1)
			for at := diskTick; ; at += diskTick {
				w.see(now.Add(at), c.sees(at))
				if w.due() {
					w.begin()
					tried = at
				}
				if !w.hangs() {
					continue
				}
				if c.hangs == tryTakesAlone && at-tried != tryTakesAlone || c.hangs == soon && at > soon+diskTick {
					t.Errorf("hang detected after %s; probe started after %s", at, tried)
				}
				return
			}
		})
	}
}

// A stall of this process is not blamed on the disk.
func TestDiskOfAProcessThatStoodStill(t *testing.T) {
	var w diskWatch
	owing := diskSeen{counters: counters{known: true, underWay: 1}, owes: true}
	now := time.Now()
	w.see(now, owing)
	w.begin()
	w.see(now.Add(time.Hour), owing)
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
