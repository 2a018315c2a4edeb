package host

import "time"

// Rates tells how fast each of several counters has grown lately. The zero value is ready. Not safe
// for concurrent use.
type Rates struct{ seen map[string]counted }

type counted struct {
	count     uint64
	first, at time.Time // when it was seen for the first and for the last time
	rate      float64
}

// PerSecond takes counters, by any name, and returns by how much each grew in a second, on average
// over busyOver or since it was seen first.
func (r *Rates) PerSecond(now time.Time, counts map[string]uint64) map[string]float64 {
	next, rates := map[string]counted{}, map[string]float64{}
	for id, n := range counts {
		was, known := r.seen[id]
		if !known || n < was.count { // it was started again
			next[id] = counted{count: n, first: now, at: now}
			continue
		}
		is := counted{count: n, first: was.first, at: now, rate: was.rate}
		if passed := now.Sub(was.at); passed > 0 {
			part := float64(passed) / float64(min(busyOver, now.Sub(was.first)))
			is.rate += min(1, part) * (float64(n-was.count)/passed.Seconds() - was.rate)
		}
		next[id], rates[id] = is, is.rate
	}
	r.seen = next
	return rates
}

// Work tells how busy each of several workloads has kept the processors lately. The zero value is
// ready. Not safe for concurrent use.
type Work struct{ rates Rates }

// Percent takes how long processors have worked for each, by any name, and returns in hundredths of
// one how busy they were with it, on average over busyOver or since it was seen first.
func (w *Work) Percent(now time.Time, used map[string]time.Duration) map[string]uint32 {
	counts, percent := map[string]uint64{}, map[string]uint32{}
	for id, u := range used {
		counts[id] = uint64(u)
	}
	for id, rate := range w.rates.PerSecond(now, counts) {
		percent[id] = uint32(100*rate/float64(time.Second) + 0.5)
	}
	return percent
}
