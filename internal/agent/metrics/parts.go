package metrics

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/fence"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Parts is a collector that exports the state of a cluster member by querying its components.
type Parts struct {
	ServerID string
	// State returns this server's view of the catalog, and Behind returns the time since that view
	// was last confirmed to be current.
	State  func() *catalog.State
	Behind func() time.Duration
	Load   func() agent.Load
	// Events returns the number of events that are waiting to be written to the catalog.
	Events func() int
	// Fencing returns the statistics of the lease's lapses.
	Fencing func(context.Context) fence.Stats
}

var (
	viewRevision = desc("argon_catalog_revision", "Catalog revision of the server's view.")
	viewBehind   = desc("argon_catalog_behind_seconds", "Time since the server last heard from the catalog. Up to 1 second is normal.")
	agentSteps   = desc("argon_agent_steps",
		"Number of agent jobs that are running, or waiting to be retried after a failure.", "state")
	eventsWaiting    = desc("argon_events_waiting", "Number of events waiting to be written to the catalog.")
	guests           = desc("argon_guests", "Number of guest processes on this server.")
	machines         = desc("argon_machines", "Number of machines assigned to this server, by state.", "state")
	appInstances     = desc("argon_app_instances", "Number of app instances assigned to this server, by state.", "state")
	appInstanceState = desc("argon_app_instance_state",
		"1 for the current state of an app instance on this server.", "project", "app", "app_instance", "state")
	machineState  = desc("argon_machine_state", "1 for the current state of a machine on this server.", "project", "machine", "state")
	lapses        = desc("argon_lease_lapses_total", "Number of times that the server lost its lease and regained it.")
	lapsedSeconds = desc("argon_lease_lapsed_seconds_total",
		"Total time from losing the lease until the server's guests were resumed or killed.")
	lapsedGuests = desc("argon_lease_lapse_guests_total",
		"Number of guests that outlived a lease, by what happened to them.", "outcome")
	frozenGuests   = desc("argon_guests_frozen", "Number of guests that are frozen because the server has no lease.")
	diskProblem    = desc("argon_disk_unusable", "1 while a disk that holds the server's replicas is unusable.")
	diskFree       = desc("argon_disk_free_bytes", "Free space on the server's disks, excluding failed and retired disks.")
	diskSize       = desc("argon_disk_size_bytes", "Total size of the server's disks, excluding failed and retired disks.")
	storeHealth    = desc("argon_store_health", "Health of a Ceph store: 0 unknown, 1 healthy, 2 degraded, 3 unavailable.", "store")
	storeUsed      = desc("argon_store_used_bytes", "Data in a Ceph store, excluding redundant copies.", "store")
	storeAvailable = desc("argon_store_available_bytes", "Space left for data in a Ceph store.", "store")
	shareUsed      = desc("argon_share_used_bytes", "Used space of a share that this server serves.", "project", "share")
	shareSize      = desc("argon_share_size_bytes", "Size of the file system of a share that this server serves.", "project", "share")
	shareFiles     = desc("argon_share_files", "Number of inodes in use in a share that this server serves.", "project", "share")
)

// Describe implements prometheus.Collector. It sends no descriptors, because the set of series
// changes.
func (p Parts) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (p Parts) Collect(out chan<- prometheus.Metric) {
	st := p.State()
	if st == nil {
		return
	}
	load := p.Load()
	out <- gauge(viewRevision, st.Revision)
	out <- gauge(viewBehind, p.Behind().Seconds())
	out <- gauge(agentSteps, load.Running, "running")
	out <- gauge(agentSteps, load.Waiting, "waiting")
	out <- gauge(eventsWaiting, p.Events())
	out <- gauge(guests, load.Guests)
	p.machines(st, load, out)
	p.fencing(out)
	for s := range st.Stores.Values() {
		name, status := s.GetMeta().GetName(), s.GetStatus()
		out <- gauge(storeHealth, int(status.GetHealth()), name)
		out <- gauge(storeUsed, status.GetUsedBytes(), name)
		out <- gauge(storeAvailable, status.GetAvailableBytes(), name)
	}
	unusable := 0
	if record.BadDisk(st.Servers.Get(p.ServerID)) != nil {
		unusable = 1
	}
	out <- gauge(diskProblem, unusable)
	if u := st.Usage.Get(p.ServerID); u != nil {
		out <- gauge(diskFree, u.GetFreeBytes())
		out <- gauge(diskSize, u.GetTotalBytes())
		for _, s := range u.GetShares() {
			project := record.ProjectName(s.GetProject())
			out <- gauge(shareUsed, s.GetUsedBytes(), project, s.GetName())
			out <- gauge(shareSize, s.GetTotalBytes(), project, s.GetName())
			out <- gauge(shareFiles, s.GetFiles(), project, s.GetName())
		}
	}
}

// fencingTimeout bounds the wait for the supervisor during a scrape.
const fencingTimeout = time.Second

func (p Parts) fencing(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), fencingTimeout)
	defer cancel()
	stats := p.Fencing(ctx)
	out <- counter(lapses, stats.Lapses)
	out <- counter(lapsedSeconds, stats.Lapsed.Seconds())
	out <- counter(lapsedGuests, stats.Resumed, "resumed")
	out <- counter(lapsedGuests, stats.KeptRunning, "kept_running")
	out <- counter(lapsedGuests, stats.Killed, "killed")
	out <- gauge(frozenGuests, stats.Frozen)
}

func (p Parts) machines(st *catalog.State, load agent.Load, out chan<- prometheus.Metric) {
	count, instanceCount := map[string]int{}, map[string]int{}
	for _, id := range load.Machines {
		m := st.Machines.Get(id)
		if m == nil || m.GetAssignment().GetServerId() != p.ServerID {
			continue // The machine is leaving this server, or is still migrating to it.
		}
		state := stateLabel(m.GetStatus().GetState())
		if c := m.GetInstanceOf(); c != nil {
			instanceCount[state]++
			out <- gauge(appInstanceState, 1, projectLabel(m), c.GetApp(), m.GetMeta().GetName(), state)
			continue
		}
		count[state]++
		out <- gauge(machineState, 1, projectLabel(m), m.GetMeta().GetName(), state)
	}
	// Export every state, so that alerting rules see 0 instead of a missing series.
	for n := range argonv1.MachineState_name {
		if state := argonv1.MachineState(n); state != argonv1.MachineState_MACHINE_STATE_UNSPECIFIED {
			out <- gauge(machines, count[stateLabel(state)], stateLabel(state))
			out <- gauge(appInstances, instanceCount[stateLabel(state)], stateLabel(state))
		}
	}
}

// stateLabel returns a state's name as the CLI prints it. A machine with no observed state counts
// as pending.
func stateLabel(s argonv1.MachineState) string {
	s = max(s, argonv1.MachineState_MACHINE_STATE_PENDING)
	return record.FormatEnum(s)
}
