package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Protection is a collector that exports the state of the fault-tolerant machines on this server.
type Protection struct {
	ServerID string
	State    func() *catalog.State
	// Read returns the figures of the streams to standbys, by machine ID.
	Read func() map[string]faulttolerance.Stats
}

func protectionDesc(name, help string) *prometheus.Desc {
	return desc("argon_machine_"+name, help, "project", "machine")
}

var (
	protectedSince = protectionDesc("protected_since_seconds", "Unix time since which the machine has its standby, or 0 if it is not protected.")
	addedLatency   = protectionDesc("added_latency_seconds", "Mean time for which the machine's packets are held.")
	standbyUpdates = protectionDesc("standby_checkpoints_total", "Checkpoints taken for the present standby.")
	standbyBytes   = protectionDesc("standby_sent_bytes_total", "Bytes sent to the present standby.")
	standbyPauses  = protectionDesc("standby_paused_seconds_total", "Time for which those checkpoints have paused the guest.")
)

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series changes.
func (Protection) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (p Protection) Collect(out chan<- prometheus.Metric) {
	st := p.State()
	if st == nil {
		return
	}
	streams := p.Read()
	for m := range st.MachinesOn(p.ServerID) {
		if !record.FaultTolerant(m.GetSpec()) || m.GetAssignment().GetServerId() != p.ServerID {
			continue
		}
		labels, since := []string{projectLabel(m), m.GetMeta().GetName()}, int64(0)
		if workload.ProtectionGap(st, m) == "" {
			since = record.StandbyOf(m).GetSince().GetSeconds()
		}
		out <- gauge(protectedSince, since, labels...)
		if stats, ok := streams[m.GetMeta().GetId()]; ok {
			out <- gauge(addedLatency, stats.Latency.Seconds(), labels...)
			out <- counter(standbyUpdates, stats.Checkpoints, labels...)
			out <- counter(standbyBytes, stats.SentBytes, labels...)
			out <- counter(standbyPauses, stats.Paused.Seconds(), labels...)
		}
	}
}
