package metrics

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/history"
)

// Usage is a collector that exports the counters from which package history computes its samples.
type Usage struct {
	ServerID string
	State    func() *catalog.State
	// Read is the same function as history.Recorder.Read.
	Read func(context.Context) (map[string]history.Counters, error)
}

// usageDescs describes the metrics for one history.Counters.
type usageDescs struct {
	cpu, memory, read, written, received, sent *prometheus.Desc
}

func newUsageDescs(subject string, labels ...string) usageDescs {
	describe := func(name, help string) *prometheus.Desc {
		return desc("argon_"+subject+"_"+name, help+" by the "+subject+".", labels...)
	}
	return usageDescs{
		cpu:      describe("cpu_seconds_total", "CPU time used"),
		memory:   describe("memory_bytes", "Memory, excluding the page cache, used"),
		read:     describe("disk_read_bytes_total", "Bytes read from disk"),
		written:  describe("disk_written_bytes_total", "Bytes written to disk"),
		received: describe("network_received_bytes_total", "Bytes received from the network"),
		sent:     describe("network_sent_bytes_total", "Bytes sent to the network"),
	}
}

func (d usageDescs) collect(out chan<- prometheus.Metric, c history.Counters, labels ...string) {
	out <- counter(d.cpu, c.CPUSeconds, labels...)
	out <- gauge(d.memory, c.MemoryBytes, labels...)
	out <- counter(d.read, c.DiskReadBytes, labels...)
	out <- counter(d.written, c.DiskWrittenBytes, labels...)
	out <- counter(d.received, c.ReceivedBytes, labels...)
	out <- counter(d.sent, c.SentBytes, labels...)
}

var (
	workloadLabels     = []string{"project", "workload", "app"}
	workloadUsage      = newUsageDescs("workload", workloadLabels...)
	workloadHostMemory = desc("argon_workload_host_memory_bytes", "Memory of the server that the workload occupies.", workloadLabels...)
	serverUsage        = newUsageDescs("server", "server")
	serverCPUs         = desc("argon_server_cpus", "Number of CPUs of the server.", "server")
	serverMemory       = desc("argon_server_memory_size_bytes", "Installed memory of the server.", "server")
)

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series
// changes.
func (u Usage) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (u Usage) Collect(out chan<- prometheus.Metric) {
	st := u.State()
	if st == nil {
		return
	}
	all, err := u.Read(context.Background())
	if err != nil {
		out <- prometheus.NewInvalidMetric(serverUsage.cpu, err)
	}
	server := st.Servers.Get(u.ServerID)
	name := server.GetMeta().GetName()
	out <- gauge(serverCPUs, server.GetCapacity().GetCpus(), name)
	out <- gauge(serverMemory, server.GetCapacity().GetMemoryBytes(), name)
	for id, c := range all {
		if id == u.ServerID {
			serverUsage.collect(out, c, name)
		} else if m := st.Machines.Get(id); m != nil {
			labels := []string{projectLabel(m), m.GetMeta().GetName(), m.GetInstanceOf().GetApp()}
			workloadUsage.collect(out, c, labels...)
			out <- gauge(workloadHostMemory, c.HostMemoryBytes, labels...)
		}
	}
}

func projectLabel(r record.Named) string { return record.ProjectName(r.GetMeta().GetProject()) }
