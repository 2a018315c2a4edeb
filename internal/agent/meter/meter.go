package meter

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/app"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/xen"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Meter measures the workloads on this server. A server that runs no workloads has a nil Meter.
type Meter struct {
	serverID string
	runner   proc.Runner
	domains  hypervisor.Accountant
	state    func() *catalog.State
	volumes  *metrics.Volumes

	work            host.WorkloadCPU
	network, writes host.Rates
}

// New returns a Meter for the workloads that runner lists, and for those of domains, which may be
// nil.
func New(serverID string, runner proc.Runner, domains hypervisor.Accountant, state func() *catalog.State, volumes *metrics.Volumes) *Meter {
	return &Meter{serverID: serverID, runner: runner, domains: domains, state: state, volumes: volumes}
}

// workTimeout bounds the time to list the running workloads.
const workTimeout = time.Second

// Measure returns the recent average usage of each running workload.
func (w *Meter) Measure() ([]*argonv1.WorkloadUsage, error) {
	ctx, cancel := context.WithTimeout(context.Background(), workTimeout)
	defer cancel()
	running, err := w.runner.List(ctx)
	if err != nil {
		return nil, err
	}
	pids := map[string]int{}
	for _, r := range running {
		if !strings.HasPrefix(r.ID, xen.ProcessPrefix) {
			pids[machine.MachineOf(strings.TrimPrefix(r.ID, app.ProcessPrefix))] = r.PID
		}
	}
	used, err := cgroup.ReadUsage(pids)
	if err != nil {
		return nil, err
	}
	if w.domains != nil {
		guests, err := w.domains.Usage(ctx)
		if err != nil {
			return nil, err
		}
		for id, u := range guests {
			used[machine.MachineOf(id)] = u
		}
	}
	devices, err := hostnic.TrafficBytes()
	if err != nil {
		return nil, err
	}
	return w.usage(time.Now(), used, devices), nil
}

// usage computes average rates from the per-workload and per-device counters.
func (w *Meter) usage(now time.Time, used map[string]cgroup.Usage, devices map[string]uint64) (list []*argonv1.WorkloadUsage) {
	worked, carried, written := map[string]time.Duration{}, map[string]uint64{}, map[string]uint64{}
	for id, u := range used {
		worked[id] = u.CPU
		spec := w.state().Machines.Get(id).GetSpec()
		for _, i := range spec.GetNetworks() {
			carried[id] += devices[layout.TapName(id, i.GetMac())]
		}
		for _, volumeID := range spec.GetVolumeIds() {
			written[id] += w.volumes.Written(volumeID)
		}
	}
	percent, network, writes := w.work.Percent(now, worked), w.network.PerSecond(now, carried), w.writes.PerSecond(now, written)
	for _, id := range slices.Sorted(maps.Keys(percent)) {
		list = append(list, &argonv1.WorkloadUsage{
			MachineId: id, CpuPercent: percent[id], MemoryBytes: used[id].MemoryBytes,
			NetworkBytesPerSecond: uint64(network[id]), WrittenBytesPerSecond: uint64(writes[id]),
		})
	}
	return list
}

// LinkSpeed returns the speed of the NIC that has the server's address, or 0 if it is unknown.
func (w *Meter) LinkSpeed() uint64 {
	for _, c := range w.state().Servers.Get(w.serverID).GetNics() {
		if c.GetOwn() {
			return hostnic.Speed(c.GetName())
		}
	}
	return 0
}
