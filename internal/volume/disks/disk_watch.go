package disks

import (
	"strconv"
	"strings"
	"time"
)

// A disk hangs if nothing has come of what it was asked for, for standsStill, and a
// small try of it that was begun then takes longer than tryTakes, while still nothing
// does. A disk that is very busy gets something done all the time. Where the kernel
// does not count what is done, a disk hangs if a try takes longer than tryTakesAlone.
const (
	standsStill   = time.Second
	tryTakes      = 2 * time.Second
	tryTakesAlone = 30 * time.Second
)

// diskSeen is what can be seen of a disk from outside.
type diskSeen struct {
	counters
	// owes: somebody waits for it, and did so already at the last look.
	owes bool
}

// counters are what the kernel has counted of a device.
type counters struct {
	known     bool
	completed uint64 // requests of all kinds
	written   uint64 // of these, writes
	underWay  uint64
	busy      time.Duration // for how long anything was
}

// parseCounters reads a device's stat file (Linux, Documentation/block/stat.rst):
// reads, writes, discards and flushes that were completed, and what is under way.
func parseCounters(s string) counters {
	var n []uint64
	for _, f := range strings.Fields(s) {
		x, err := strconv.ParseUint(f, 10, 64)
		if err != nil {
			return counters{}
		}
		n = append(n, x)
	}
	if len(n) < 11 {
		return counters{}
	}
	c := counters{known: true, completed: n[0] + n[4], written: n[4], underWay: n[8], busy: time.Duration(n[9]) * time.Millisecond}
	for _, i := range []int{11, 15} {
		if i < len(n) {
			c.completed += n[i]
		}
	}
	return c
}

// diskWatch decides when to try a disk, and when it hangs. Its times are those in
// which it was looked at: while this process stands still, nothing is the disk's fault.
type diskWatch struct {
	at   time.Time // of the last look
	last counters
	// writes: the kernel was seen to count writes. It need not, where statistics are
	// off (queue/iostats) and all counters stay as they are.
	writes bool

	// still is how long the device has completed nothing though something was under
	// way. A device of which nothing is wanted may hang all the same: the file system
	// above it takes no more writes, or holds them back. So waited is how long
	// somebody has waited while the device has written nothing.
	still, waited time.Duration

	trying bool
	took   time.Duration // the try under way
	next   time.Duration // until the next try
}

// see notes what is seen of the disk now.
func (w *diskWatch) see(now time.Time, s diskSeen) {
	step := min(now.Sub(w.at), 2*diskTick)
	w.took, w.next = w.took+step, w.next-step
	counted := s.known && w.last.known
	w.still = grown(w.still, step, counted && s.underWay > 0 && s.completed == w.last.completed)
	w.writes = w.writes || counted && s.written != w.last.written
	w.waited = grown(w.waited, step, w.writes && counted && s.owes && s.written == w.last.written)
	w.at, w.last = now, s.counters
}

// grown is a time that goes on for another step, or is over.
func grown(t, step time.Duration, on bool) time.Duration {
	if !on {
		return 0
	}
	return t + step
}

// stands reports whether nothing has come of what was asked for so long.
func (w *diskWatch) stands(long time.Duration) bool { return max(w.still, w.waited) >= long }

// due reports whether it is time to try.
func (w *diskWatch) due() bool {
	return !w.trying && (w.next <= 0 || w.stands(standsStill))
}

func (w *diskWatch) begin() { w.trying, w.took = true, 0 }

func (w *diskWatch) end() {
	w.trying, w.next, w.still, w.waited = false, tryDiskEvery, 0, 0
}

// hangs reports whether the try under way takes too long.
func (w *diskWatch) hangs() bool {
	return w.trying && (w.took >= tryTakesAlone || w.took >= tryTakes && w.stands(standsStill+tryTakes))
}
