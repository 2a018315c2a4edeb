package disks

import "time"

// This file judges a disk by its own history: functions on values.

// A disk is slow when, for slowFor, it has taken more than slowLeast for each request, and slowBy times as long as
// it usually does and as the quickest of its fellows. It is well again after wellFor without that.
const (
	slowLeast        = 200 * time.Millisecond
	slowBy           = 10
	slowFor, wellFor = 30 * time.Second, 30 * time.Minute
	paceEvery        = 10 * time.Second
)

// pace follows how long a disk works for each request. That does not grow with the length of its queue, as
// the time does that a request waits: so a busy disk is not a slow one.
type pace struct {
	at   time.Time
	last counters
	// each is what it has taken lately, usual what it takes when it is well; busy is the part of the time in
	// which it works.
	each, usual time.Duration
	busy        float64
	slow        bool
	// otherwise is for how long it has been other than slow says.
	otherwise time.Duration
}

func (p *pace) see(now time.Time, c counters, fellows time.Duration) {
	passed, last := now.Sub(p.at), p.last
	if passed < paceEvery {
		return
	}
	if p.at, p.last = now, c; !last.known || c.completed <= last.completed || c.busy < last.busy {
		return
	}
	p.each = max(1, (c.busy-last.busy)/time.Duration(c.completed-last.completed))
	p.busy += (min(1, float64(c.busy-last.busy)/float64(passed)) - p.busy) / 4
	late := p.each > max(slowLeast, slowBy*p.usual, slowBy*fellows)
	if !late {
		p.usual += (p.each - p.usual) / 100
	}
	p.otherwise = grown(p.otherwise, paceEvery, late != p.slow)
	if !p.slow && p.otherwise >= slowFor || p.otherwise >= wellFor {
		p.slow, p.otherwise = !p.slow, 0
	}
}

// growth has how much of a disk was used, hour by hour, for a day.
type growth []reading

type reading struct {
	at   time.Time
	used uint64
}

// daily notes a reading, and says by how many bytes the disk becomes fuller in a day. Its first hours say
// little: a new disk is being filled.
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
