package history

import (
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Counters holds the resource usage of a server or a workload. All fields except the memory are
// cumulative.
type Counters struct {
	CPUSeconds float64
	// MemoryBytes is the guest's own figure, if it reports one. HostMemoryBytes is what a workload costs its server.
	MemoryBytes, HostMemoryBytes    uint64
	DiskReadBytes, DiskWrittenBytes uint64
	ReceivedBytes, SentBytes        uint64
}

// reading holds the counters of a server and its workloads at one time, by ID.
type reading struct {
	at       time.Time
	counters map[string]Counters
}

// samplesSince returns one sample for each ID that is in both readings.
func (r reading) samplesSince(previous reading) (batch []*peerv1.Series) {
	elapsed := r.at.Sub(previous.at)
	for id, after := range r.counters {
		before, ok := previous.counters[id]
		if !ok {
			continue
		}
		batch = append(batch, &peerv1.Series{Id: id, Samples: []*argonv1.Sample{{
			UnixSeconds:                   r.at.Truncate(FineStep).Unix(),
			CpuCores:                      rate(before.CPUSeconds, after.CPUSeconds, elapsed),
			MemoryBytes:                   float32(after.MemoryBytes),
			DiskReadBytesPerSecond:        rate(before.DiskReadBytes, after.DiskReadBytes, elapsed),
			DiskWrittenBytesPerSecond:     rate(before.DiskWrittenBytes, after.DiskWrittenBytes, elapsed),
			NetworkReceivedBytesPerSecond: rate(before.ReceivedBytes, after.ReceivedBytes, elapsed),
			NetworkSentBytesPerSecond:     rate(before.SentBytes, after.SentBytes, elapsed),
		}}})
	}
	return batch
}

// rate returns the increase of a counter per second.
func rate[N uint64 | float64](before, after N, elapsed time.Duration) float32 {
	if after <= before { // A counter decreases when a guest restarts or a device is removed.
		return 0
	}
	return float32(float64(after-before) / elapsed.Seconds())
}
