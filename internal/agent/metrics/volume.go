package metrics

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// Volumes exports the metrics of the volumes served on this server. It is safe for concurrent use.
type Volumes struct {
	// state returns the catalog, which provides volume names and desired replica counts.
	state func() *catalog.State

	mu   sync.Mutex
	open map[string]*Volume // by id
}

// NewVolumes returns a collector with no open volumes.
func NewVolumes(state func() *catalog.State) *Volumes {
	return &Volumes{state: state, open: map[string]*Volume{}}
}

// Attached is a volume that is attached on this server. See volume.Attachment.
type Attached interface {
	Status() *argonv1.PrimaryStatus
}

// counted is implemented by attachments of replicated volumes. See mirror.Attachment.
type counted interface {
	Counters() mirror.Counters
}

// Volume holds the metrics of one served volume. It is safe for concurrent use.
type Volume struct {
	all  *Volumes
	id   string
	took [volume.OpFlush + 1]prometheus.Histogram // indexed by operation; nil if not measured

	read, written atomic.Uint64

	mu       sync.Mutex
	attached Attached // nil until Attach is called
}

// requestBuckets holds the latency buckets in seconds, ranging from a disk cache hit to a wait for
// a replica. There are few buckets because each adds a series per volume and operation.
var requestBuckets = []float64{0.0002, 0.001, 0.005, 0.02, 0.1, 0.5, 2}

// Open starts exporting a volume's metrics.
func (v *Volumes) Open(id string) *Volume {
	one := &Volume{all: v, id: id}
	for _, op := range []volume.Op{volume.OpRead, volume.OpWrite, volume.OpFlush} {
		one.took[op] = prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:        "argon_volume_request_duration_seconds",
			Help:        "Latency of read, write and flush requests from the volume's machine.",
			ConstLabels: prometheus.Labels{"op": op.String()},
			Buckets:     requestBuckets,
		})
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.open[id] = one
	return one
}

// Close stops exporting the volume's metrics.
func (v *Volume) Close() {
	v.all.mu.Lock()
	defer v.all.mu.Unlock()
	if v.all.open[v.id] == v { // The volume may already have been reopened.
		delete(v.all.open, v.id)
	}
}

// Took records the latency of a request. It costs tens of nanoseconds.
func (v *Volume) Took(op volume.Op, d time.Duration) {
	if h := v.took[op]; h != nil {
		h.Observe(d.Seconds())
	}
}

// Read records the size of a read.
func (v *Volume) Read(bytes uint64) { v.read.Add(bytes) }

// Wrote records the size of a write.
func (v *Volume) Wrote(bytes uint64) { v.written.Add(bytes) }

// Transferred returns the bytes read from and written to a volume since it was opened on this server.
func (v *Volumes) Transferred(id string) (read, written uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if one := v.open[id]; one != nil {
		return one.read.Load(), one.written.Load()
	}
	return 0, 0
}

// Attach adds an attachment's status to the volume's metrics.
func (v *Volume) Attach(a Attached) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.attached = a
}

var (
	volumeWaiting = desc("argon_volume_waiting",
		"1 while requests to the volume are waiting for replicas, disk space or a rollback.", "project", "volume")
	volumeWanted  = desc("argon_volume_replicas_desired", "Desired number of replicas of the volume.", "project", "volume")
	volumeInSync  = desc("argon_volume_replicas_in_sync", "Number of replicas that have every acknowledged write.", "project", "volume")
	volumeChanges = desc("argon_volume_in_sync_changes_total",
		"Number of replicas that entered or left the in-sync set since the volume was attached.", "project", "volume",
		"change")
	volumeResync = desc("argon_volume_resync_bytes_total",
		"Bytes copied to stale or new replicas since the volume was attached.", "project", "volume")
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series
// changes.
func (v *Volumes) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (v *Volumes) Collect(out chan<- prometheus.Metric) {
	st := v.state()
	if st == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for id, one := range v.open {
		// Skip a volume whose record was deleted, because it is about to be closed.
		if of := st.Volumes.Get(id); of != nil {
			one.collect(of, out)
		}
	}
}

func (v *Volume) collect(of *catalogv1.Volume, out chan<- prometheus.Metric) {
	project, name := projectLabel(of), of.GetMeta().GetName()
	for _, h := range v.took {
		if h != nil {
			prometheus.WrapCollectorWith(prometheus.Labels{"project": project, "volume": name}, h).Collect(out)
		}
	}
	v.mu.Lock()
	attached := v.attached
	v.mu.Unlock()
	if attached == nil {
		return
	}
	waiting := 1
	if attached.Status().GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_SERVING {
		waiting = 0
	}
	out <- gauge(volumeWaiting, waiting, project, name)
	out <- gauge(volumeWanted, of.GetDesiredReplicas(), project, name)
	out <- gauge(volumeInSync, len(record.InSyncSet(of)), project, name)
	copied, ok := innermost(attached).(counted)
	if !ok {
		return
	}
	counters := copied.Counters()
	out <- counter(volumeChanges, counters.Entered, project, name, "entered")
	out <- counter(volumeChanges, counters.Left, project, name, "left")
	out <- counter(volumeResync, counters.Resynced, project, name)
}

type number interface {
	~int | ~uint32 | ~int64 | ~uint64 | ~float64
}

func gauge[N number](d *prometheus.Desc, n N, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n), labels...)
}

func counter[N number](d *prometheus.Desc, n N, labels ...string) prometheus.Metric {
	return prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...)
}

// innermost returns the store's own attachment, without the wrappers for moves and restores.
func innermost(attached any) any {
	if wrapper, ok := attached.(interface{ Unwrap() volume.Attachment }); ok {
		return innermost(wrapper.Unwrap())
	}
	return attached
}
