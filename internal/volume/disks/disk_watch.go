package disks

import (
	"strconv"
	"strings"
	"time"
)

// These constants define when a disk is considered hung. If a disk completes none of its
// outstanding requests for stallTime, a probe is started. The disk is hung if that probe takes
// longer than probeTimeout and the disk still makes no progress. A disk that is merely very busy
// always makes some progress. If kernel statistics are unavailable, a disk is considered hung if a
// probe takes longer than probeTimeoutNoStats.
const (
	stallTime           = time.Second
	probeTimeout        = 2 * time.Second
	probeTimeoutNoStats = 30 * time.Second
)

// diskSample is one observation of a disk's activity, taken without issuing any I/O.
type diskSample struct {
	counters
	// hasWaiters is true if a request is waiting for the disk and was already waiting at the
	// previous sample.
	hasWaiters bool
}

// counters holds the kernel's I/O statistics for a device.
type counters struct {
	known     bool
	completed uint64 // all completed requests
	written   uint64 // completed writes
	inFlight  uint64
	busy      time.Duration // total time with requests in flight
}

// parseCounters parses a device's stat file (Linux, Documentation/block/stat.rst) for the completed
// reads, writes, discards and flushes, and the requests in flight.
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
	c := counters{known: true, completed: n[0] + n[4], written: n[4], inFlight: n[8], busy: time.Duration(n[9]) * time.Millisecond}
	for _, i := range []int{11, 15} {
		if i < len(n) {
			c.completed += n[i]
		}
	}
	return c
}

// diskWatch decides when to probe a disk, and whether the disk is hung. It counts elapsed time only
// while it is receiving samples, so that a stall of this process is not blamed on the disk.
type diskWatch struct {
	at   time.Time // time of the previous sample
	last counters
	// writes is true once the kernel's write counter for the device has been seen to change. If I/O
	// statistics are disabled (queue/iostats), the counters never change.
	writes bool

	// The stalled field is how long the device has had requests in flight without completing any.
	// The waited field is how long a request has been waiting while the device has completed no
	// write. The waited field is needed because the file system above the device can reject or hold
	// back writes. During such a hang, the device has no requests in flight.
	stalled, waited time.Duration

	probing bool
	took    time.Duration // duration of the running probe
	next    time.Duration // time until the next probe
}

// observe records a sample of the disk.
func (w *diskWatch) observe(now time.Time, s diskSample) {
	step := min(now.Sub(w.at), 2*diskTick)
	w.took, w.next = w.took+step, w.next-step
	counted := s.known && w.last.known
	w.stalled = accumulate(w.stalled, step, counted && s.inFlight > 0 && s.completed == w.last.completed)
	w.writes = w.writes || counted && s.written != w.last.written
	w.waited = accumulate(w.waited, step, w.writes && counted && s.hasWaiters && s.written == w.last.written)
	w.at, w.last = now, s.counters
}

// accumulate returns t+step if its boolean argument is true, and 0 otherwise.
func accumulate(t, step time.Duration, on bool) time.Duration {
	if !on {
		return 0
	}
	return t + step
}

// stalledFor reports whether the disk has made no progress for the given duration.
func (w *diskWatch) stalledFor(long time.Duration) bool { return max(w.stalled, w.waited) >= long }

// due reports whether it is time for a probe.
func (w *diskWatch) due() bool {
	return !w.probing && (w.next <= 0 || w.stalledFor(stallTime))
}

func (w *diskWatch) begin() { w.probing, w.took = true, 0 }

func (w *diskWatch) end() {
	w.probing, w.next, w.stalled, w.waited = false, probeInterval, 0, 0
}

// hangs reports whether the running probe has taken too long.
func (w *diskWatch) hangs() bool {
	return w.probing && (w.took >= probeTimeoutNoStats || w.took >= probeTimeout && w.stalledFor(stallTime+probeTimeout))
}
