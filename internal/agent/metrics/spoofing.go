package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Spoofing is a collector that exports the anti-spoofing counters of this server's workloads.
type Spoofing struct {
	ServerID string
	State    func() *catalog.State
	// Read returns the number of dropped packets by tap device.
	Read func() (map[string]uint64, error)
}

var spoofedPackets = desc("argon_workload_spoofed_packets_total",
	"Packets from the workload's NIC that anti-spoofing dropped.", "project", "workload", "mac")

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series
// changes.
func (s Spoofing) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s Spoofing) Collect(out chan<- prometheus.Metric) {
	packets, err := s.Read()
	if err != nil {
		out <- prometheus.NewInvalidMetric(spoofedPackets, err)
	}
	if len(packets) == 0 {
		return
	}
	for m := range s.State().MachinesOn(s.ServerID) {
		for _, nic := range m.GetSpec().GetNetworks() {
			if n, ok := packets[layout.TapName(m.GetMeta().GetId(), nic.GetMac())]; ok {
				out <- counter(spoofedPackets, n, projectLabel(m), m.GetMeta().GetName(), nic.GetMac())
			}
		}
	}
}
