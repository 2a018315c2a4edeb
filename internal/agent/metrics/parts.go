package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Parts shows how a member of a cluster does, by asking its parts.
type Parts struct {
	ServerID string
	// State is the catalog as this server knows it, Behind for how long it has not
	// heard whether that is the newest.
	State  func() *catalog.State
	Behind func() time.Duration
	Load   func() agent.Load
	// Events are how many wait to be written to the catalog.
	Events func() int
}

var (
	viewRevision  = desc("argon_catalog_revision", "The revision of the catalog that the server acts by.")
	viewBehind    = desc("argon_catalog_behind_seconds", "How long ago the server last heard from the catalog. Up to 1 is normal.")
	agentSteps    = desc("argon_agent_steps", "What the server has to do: steps that are under way, and those that failed and are tried again.", "state")
	eventsWaiting = desc("argon_events_waiting", "Events that wait to be written to the catalog.")
	guests        = desc("argon_guests", "Processes that run machines on this server.")
	machines      = desc("argon_machines", "Machines that this server is to run, by their state.", "state")
	copies        = desc("argon_app_instances", "Copies of programs that are assigned to this server, by state.", "state")
	copyState     = desc("argon_app_instance_state", "1 for the current state of a program's copy on this server.", "app", "app_instance", "state")
	machineState  = desc("argon_machine_state", "1 for the state that a machine of this server is in.", "machine", "state")
	diskProblem   = desc("argon_disk_unusable", "1 while the server can't use the disk that its replicas are on.")
	diskFree      = desc("argon_disk_free_bytes", "Free on the server's disks that work and are not given up.")
	diskSize      = desc("argon_disk_size_bytes", "The size of those disks.")
)

// Describe implements prometheus.Collector. It describes nothing: which series there
// are changes.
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
	unusable := 0
	if record.BadDisk(st.Servers.Get(p.ServerID)) != nil {
		unusable = 1
	}
	out <- gauge(diskProblem, unusable)
	if u := st.Usage.Get(p.ServerID); u != nil {
		out <- gauge(diskFree, u.GetFreeBytes())
		out <- gauge(diskSize, u.GetTotalBytes())
	}
}

func (p Parts) machines(st *catalog.State, load agent.Load, out chan<- prometheus.Metric) {
	count, copyCount := map[string]int{}, map[string]int{}
	for _, id := range load.Machines {
		m := st.Machines.Get(id)
		if m == nil || m.GetAssignment().GetServerId() != p.ServerID {
			continue // it goes, or is on its way here
		}
		state := word(m.GetStatus().GetState())
		if c := m.GetInstanceOf(); c != nil {
			copyCount[state]++
			out <- gauge(copyState, 1, c.GetApp(), m.GetMeta().GetName(), state)
			continue
		}
		count[state]++
		out <- gauge(machineState, 1, m.GetMeta().GetName(), state)
	}
	// All states, so that a rule finds a 0 and not nothing.
	for n := range argonv1.MachineState_name {
		if state := argonv1.MachineState(n); state != argonv1.MachineState_MACHINE_STATE_UNSPECIFIED {
			out <- gauge(machines, count[word(state)], word(state))
			out <- gauge(copies, copyCount[word(state)], word(state))
		}
	}
}

// word is a state as the commands say it. Nothing was observed yet of a machine
// without one.
func word(s argonv1.MachineState) string {
	s = max(s, argonv1.MachineState_MACHINE_STATE_PENDING)
	return record.Word(s)
}
