package disks

import "time"

// This file contains pure functions that assess a disk's latency and usage by comparing them with
// the disk's earlier measurements.

// These constants define when a disk is considered slow. Its service time must exceed three
// thresholds: minSlowLatency, slowFactor times the disk's usual service time, and slowFactor times
// the service time of the fastest other disk. The disk is marked slow after this has lasted for the
// duration in slowFor. It is marked healthy again after its service time has been normal for the
// duration in recoverAfter.
const (
	minSlowLatency        = 200 * time.Millisecond
	slowFactor            = 10
	slowFor, recoverAfter = 30 * time.Second, 30 * time.Minute
	latencyInterval       = 10 * time.Second
)

// latencyTracker tracks a disk's service time per request. Unlike a request's total wait time, the
// service time does not grow with the queue length, so a busy disk is not mistaken for a slow one.
type latencyTracker struct {
	at   time.Time
	last counters
	// recent is the latest service time, and usual is the average while the disk is healthy. busy
	// is the disk's utilization, from 0 to 1.
	recent, usual time.Duration
	busy          float64
	slow          bool
	// contradictedFor is how long the measurements have contradicted the disk's current
	// classification. If the disk is marked slow, this is how long it has been fast. Otherwise this
	// is how long it has been slow.
	contradictedFor time.Duration
}

func (p *latencyTracker) observe(now time.Time, c counters, peerLatency time.Duration) {
	passed, last := now.Sub(p.at), p.last
	if passed < latencyInterval {
		return
	}
	if p.at, p.last = now, c; !last.known || c.completed <= last.completed || c.busy < last.busy {
		return
	}
	p.recent = max(1, (c.busy-last.busy)/time.Duration(c.completed-last.completed))
	p.busy += (min(1, float64(c.busy-last.busy)/float64(passed)) - p.busy) / 4
	late := p.recent > max(minSlowLatency, slowFactor*p.usual, slowFactor*peerLatency)
	if !late {
		p.usual += (p.recent - p.usual) / 100
	}
	p.contradictedFor = accumulate(p.contradictedFor, latencyInterval, late != p.slow)
	if !p.slow && p.contradictedFor >= slowFor || p.contradictedFor >= recoverAfter {
		p.slow, p.contradictedFor = !p.slow, 0
	}
}

// growth holds hourly samples of a disk's usage for the last day.
type growth []reading

type reading struct {
	at   time.Time
	used uint64
}

// daily records a sample of the disk's usage, and returns the growth in bytes per day. It returns 0
// during the first hours of sampling, when a new disk is still being filled.
func (g *growth) daily(now reading) uint64 {
	const day, leastHours = 24, 6
	if n := len(*g); n == 0 || now.at.Sub((*g)[n-1].at) >= time.Hour {
		*g = append((*g)[max(0, n-day):], now)
	}
	first := (*g)[0]
	if hours := now.at.Sub(first.at).Hours(); hours >= leastHours && now.used > first.used {
		return uint64(float64(now.used-first.used) * day / hours)
	}
	return 0
}
