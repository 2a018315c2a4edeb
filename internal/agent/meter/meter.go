package meter

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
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
)

// Meter measures this server and its workloads.
type Meter struct {
	serverID    string
	runner      proc.Runner
	domains     hypervisor.Accountant
	state       func() *catalog.State
	volumes     *metrics.Volumes
	guestMemory func(*catalogv1.Machine) uint64

	work            host.WorkloadCPU
	network, writes host.Rates
}

// New returns a Meter for the workloads that runner lists, and for those of domains. Both may be
// nil. guestMemory returns the memory usage that a machine's guest reports, or 0.
func New(
	serverID string, runner proc.Runner, domains hypervisor.Accountant, state func() *catalog.State,
	volumes *metrics.Volumes, guestMemory func(*catalogv1.Machine) uint64,
) *Meter {
	return &Meter{serverID: serverID, runner: runner, domains: domains, state: state, volumes: volumes, guestMemory: guestMemory}
}

// workTimeout bounds the time to list the running workloads. It allows for a slow, busy server.
const workTimeout = 10 * time.Second

// Measure returns the recent average usage of each running workload.
func (w *Meter) Measure() ([]*argonv1.WorkloadUsage, error) {
	used, err := w.readGuests(context.Background())
	if err != nil {
		return nil, err
	}
	devices, err := hostnic.ReadTraffic()
	if err != nil {
		return nil, err
	}
	return w.usage(time.Now(), used, devices), nil
}

// readGuests returns the CPU and memory usage of the running workloads, by ID.
func (w *Meter) readGuests(ctx context.Context) (map[string]cgroup.Usage, error) {
	if w.runner == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, workTimeout)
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
	return used, nil
}

// usage computes average rates from the per-workload and per-device counters.
func (w *Meter) usage(now time.Time, used map[string]cgroup.Usage, devices map[string]hostnic.Traffic) (list []*argonv1.WorkloadUsage) {
	worked, carried, written := map[string]time.Duration{}, map[string]uint64{}, map[string]uint64{}
	for id, u := range used {
		c := w.workloadCounters(id, u, devices)
		worked[id], carried[id], written[id] = u.CPU, c.ReceivedBytes+c.SentBytes, c.DiskWrittenBytes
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
func (w *Meter) LinkSpeed() uint64 { return hostnic.Speed(w.mainNIC()) }

// mainNIC returns the name of the NIC that has the server's address, or "" if it is unknown.
func (w *Meter) mainNIC() string {
	for _, c := range w.state().Servers.Get(w.serverID).GetNics() {
		if c.GetOwn() {
			return c.GetName()
		}
	}
	return ""
}
