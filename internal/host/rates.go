package host

import "time"

// Rates tracks the moving average rates of several counters. The zero value is ready to use. It is
// not safe for concurrent use.
type Rates struct{ seen map[string]counterState }

type counterState struct {
	count     uint64
	first, at time.Time // times of the first and the latest sample
	rate      float64
}

// PerSecond samples the named counters and returns the rate per second of each, averaged over
// averagingWindow or since the counter was first seen.
func (r *Rates) PerSecond(now time.Time, counts map[string]uint64) map[string]float64 {
	next, rates := map[string]counterState{}, map[string]float64{}
	for id, n := range counts {
		was, known := r.seen[id]
		if !known || n < was.count { // The counter is new or was reset.
			next[id] = counterState{count: n, first: now, at: now}
			continue
		}
		is := counterState{count: n, first: was.first, at: now, rate: was.rate}
		if passed := now.Sub(was.at); passed > 0 {
			part := float64(passed) / float64(min(averagingWindow, now.Sub(was.first)))
			is.rate += min(1, part) * (float64(n-was.count)/passed.Seconds() - was.rate)
		}
		next[id], rates[id] = is, is.rate
	}
	r.seen = next
	return rates
}

// WorkloadCPU tracks a moving average of the CPU usage of several workloads. The zero value is
// ready to use. It is not safe for concurrent use.
type WorkloadCPU struct{ rates Rates }

// Percent samples the cumulative CPU time of the named workloads. It returns their usage as a
// percentage of one CPU, averaged over averagingWindow or since the workload was first seen.
func (w *WorkloadCPU) Percent(now time.Time, used map[string]time.Duration) map[string]uint32 {
	counts, percent := map[string]uint64{}, map[string]uint32{}
	for id, u := range used {
		counts[id] = uint64(u)
	}
	for id, rate := range w.rates.PerSecond(now, counts) {
		percent[id] = uint32(100*rate/float64(time.Second) + 0.5)
	}
	return percent
}
