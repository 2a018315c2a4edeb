package history

import (
	"iter"
	"math"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Every series is stored at two resolutions.
const (
	// FineStep is the sampling interval. These samples are kept for FineRange.
	FineStep  = 20 * time.Second
	FineRange = time.Hour
	// CoarseStep is the interval over which samples are averaged. The averages are kept for CoarseRange.
	CoarseStep  = 10 * time.Minute
	CoarseRange = 24 * time.Hour
)

// values holds the measurements of a sample in the order of its fields.
type values [6]float32

func valuesOf(s *argonv1.Sample) values {
	return values{
		s.GetCpuCores(), s.GetMemoryBytes(), s.GetDiskReadBytesPerSecond(), s.GetDiskWrittenBytesPerSecond(),
		s.GetNetworkReceivedBytesPerSecond(), s.GetNetworkSentBytesPerSecond(),
	}
}

func (v values) sample(unix int64) *argonv1.Sample {
	return &argonv1.Sample{
		UnixSeconds: unix, CpuCores: v[0], MemoryBytes: v[1], DiskReadBytesPerSecond: v[2], DiskWrittenBytesPerSecond: v[3],
		NetworkReceivedBytesPerSecond: v[4], NetworkSentBytesPerSecond: v[5],
	}
}

// accumulator adds up samples.
type accumulator struct {
	sum   values
	count int
}

func (a *accumulator) add(v values) {
	for i := range v {
		a.sum[i] += v[i]
	}
	a.count++
}

func (a *accumulator) mean() (v values) {
	for i := range v {
		v[i] = a.sum[i] / float32(a.count)
	}
	return v
}

// packedFloat is a float32 without its sign bit and with 8 bits of mantissa. The relative error is
// below 0.2%.
type packedFloat uint16

const (
	droppedBits = 15
	// maxValue is larger than any real measurement, and small enough that sums remain finite.
	maxValue = 1 << 60
)

// pack rounds f, which may come from an untrusted server, to a value between 0 and maxValue.
func pack(f float32) packedFloat {
	if f <= 0 || math.IsNaN(float64(f)) {
		return 0
	}
	return packedFloat((math.Float32bits(min(f, maxValue)) + 1<<(droppedBits-1)) >> droppedBits)
}

func (p packedFloat) unpack() float32 { return math.Float32frombits(uint32(p) << droppedBits) }

// slot is one stored sample.
type slot struct {
	// Interval is the Unix time of the end of the interval, divided by the step. It is 0 in an empty slot.
	Interval uint32
	Values   [len(values{})]packedFloat
}

// series is the history of one subject. Its fields, and those of slot, are the file format.
type series struct {
	ID     string
	Fine   [FineRange / FineStep]slot
	Coarse [CoarseRange / CoarseStep]slot
}

func (s *series) fine() ring   { return ring{s.Fine[:], int64(FineStep / time.Second)} }
func (s *series) coarse() ring { return ring{s.Coarse[:], int64(CoarseStep / time.Second)} }

// add stores a sample, and recomputes the average of the coarse interval that contains the sample.
func (s *series) add(unix int64, v values) {
	fine, coarse := s.fine(), s.coarse()
	fine.put(unix, v)
	end := coarse.end(unix)
	var total accumulator
	for _, v := range fine.between(end-coarse.step+1, end) {
		total.add(v)
	}
	coarse.put(end, total.mean())
}

// ring is a ring buffer that is indexed by Unix time in seconds.
type ring struct {
	slots []slot
	step  int64
}

// end returns the end of the interval that contains the given time.
func (r ring) end(unix int64) int64 { return (unix + r.step - 1) / r.step * r.step }

func (r ring) locate(unix int64) (s *slot, interval uint32) {
	interval = uint32(r.end(unix) / r.step)
	return &r.slots[interval%uint32(len(r.slots))], interval
}

func (r ring) put(unix int64, v values) {
	s, interval := r.locate(unix)
	s.Interval = interval
	for i := range v {
		s.Values[i] = pack(v[i])
	}
}

// fill is like put, but does not overwrite a sample of the same or a later interval.
func (r ring) fill(unix int64, v values) {
	if s, interval := r.locate(unix); s.Interval < interval {
		r.put(unix, v)
	}
}

func (r ring) get(unix int64) (v values, ok bool) {
	s, interval := r.locate(unix)
	for i := range v {
		v[i] = s.Values[i].unpack()
	}
	return v, s.Interval == interval && interval != 0
}

// between yields the samples of the intervals that overlap the range [from, to], oldest first, each
// with the end of its interval.
func (r ring) between(from, to int64) iter.Seq2[int64, values] {
	from = max(from, to-int64(len(r.slots))*r.step+1)
	return func(yield func(int64, values) bool) {
		if from > to {
			return
		}
		for unix := r.end(from); unix <= r.end(to); unix += r.step {
			if v, ok := r.get(unix); ok && !yield(unix, v) {
				return
			}
		}
	}
}
