package clustershutdown

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

const (
	// stopMargin is the time that a server has to detach volumes and report, after a guest's stop
	// timeout. The shutdown then proceeds to the next priority, so that one server cannot block it.
	stopMargin = 15 * time.Second
	// startTimeout is how long lower priorities wait for a workload to become healthy.
	startTimeout = 30 * time.Second
	// partialRestartDelay is how long a completed shutdown lasts after only some servers have
	// restarted. It gives a script time to power off the other servers.
	partialRestartDelay = 5 * time.Minute
	// maxNames limits the number of workloads that a progress report names.
	maxNames = 10
)

// Begin returns the record of a new shutdown that replaces previous, which may be nil. Workloads
// that previous keeps stopped stay stopped. Servers that restarted earlier do not count towards the
// end of the new shutdown.
func Begin(previous *argonv1.ClusterShutdown, id string, now time.Time) *argonv1.ClusterShutdown {
	s := &argonv1.ClusterShutdown{
		Id: id, Since: timestamppb.New(now), Phase: record.ShutdownStopping, Priority: argonv1.Priority_PRIORITY_LOW,
	}
	if previous != nil {
		s.Priority, s.StartOrders = previous.GetPriority(), previous.GetStartOrders()
	}
	return s
}

// Progress describes the shutdown in st, or returns nil if there is none.
func Progress(st *catalog.State) *argonv1.ShutdownProgress {
	s := st.Cluster.GetShutdown()
	if s == nil {
		return nil
	}
	p := &argonv1.ShutdownProgress{Phase: s.GetPhase()}
	if !record.ShuttingDown(st.Cluster) {
		return p
	}
	active, unreachable := activeWorkloads(st)
	slices.SortFunc(active, func(a, b *catalogv1.Machine) int {
		return cmp.Or(byPriority(a, b), cmp.Compare(a.GetMeta().GetName(), b.GetMeta().GetName()))
	})
	if p.Remaining = uint32(len(active)); len(active) > 0 {
		p.Phase = record.ShutdownStopping // A server may have returned after the shutdown was completed.
	}
	for _, m := range active[:min(len(active), maxNames)] {
		p.RemainingNames = append(p.RemainingNames, record.QualifiedName(m))
	}
	for _, m := range unreachable {
		id := m.GetAssignment().GetServerId()
		p.UnreachableServers = append(p.UnreachableServers, cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id))
	}
	slices.Sort(p.UnreachableServers)
	p.UnreachableServers = slices.Compact(p.UnreachableServers)
	return p
}

// activeWorkloads returns the workloads that have not been reported as stopped, split by whether
// their server has a lease.
func activeWorkloads(st *catalog.State) (reachable, unreachable []*catalogv1.Machine) {
	for m := range st.Machines.Values() {
		switch {
		case record.AtRest(m):
		case placement.Alive(st, m.GetAssignment().GetServerId()):
			reachable = append(reachable, m)
		default:
			unreachable = append(unreachable, m)
		}
	}
	return reachable, unreachable
}

func byPriority(a, b *catalogv1.Machine) int {
	return cmp.Compare(record.Priority(a), record.Priority(b))
}

// Next returns the record that should replace the shutdown in st, or nil if the shutdown is over.
// waited is how long the record and the result of restarts have been unchanged.
func Next(st *catalog.State, waited time.Duration) *argonv1.ClusterShutdown {
	s := proto.CloneOf(st.Cluster.GetShutdown())
	some, all := restarts(st)
	switch phase := s.GetPhase(); {
	case phase == record.ShutdownStarting:
		return nextStarting(st, s, waited)
	case all, some && phase == record.ShutdownStopped && waited >= partialRestartDelay:
		s.Phase = record.ShutdownStarting
		return s
	case phase == record.ShutdownStopped:
		// The record already holds every priority, so a server that returns stops its workloads.
		// Reopening it would let one workload that never stops keep the shutdown from ending.
		return s
	}
	s = nextStopping(st, s, waited)
	// After a power failure, a server that has yet to restart still has its old lease. Completing the shutdown
	// before that lease has expired would report success just before the workloads start again.
	if some && s.GetPhase() == record.ShutdownStopped && waited < record.Lease(st.Cluster.GetSettings())+stopMargin {
		return st.Cluster.GetShutdown()
	}
	return s
}

// restarts reports whether some, and whether all, of the servers that have a lease have restarted
// during the shutdown. Both results are false while any of them is stopping. Confined servers are
// ignored, because they are not trusted to end or prolong a shutdown.
func restarts(st *catalog.State) (some, all bool) {
	all = true
	for id, l := range st.Leases.All() {
		switch s := st.Servers.Get(id); {
		case s == nil || record.Confined(s):
		case record.ServerStopping(s, l):
			return false, false
		case s.GetStartedDuringShutdown() == st.Cluster.GetShutdown().GetId():
			some = true
		default:
			all = false
		}
	}
	return some, some && all
}

// nextStopping raises the priority in s once the workloads that s holds have stopped or are
// overdue, and completes the shutdown once no workload is left. Within a priority, each project
// goes through its start order in reverse at its own pace.
func nextStopping(st *catalog.State, s *argonv1.ClusterShutdown, waited time.Duration) *argonv1.ClusterShutdown {
	active, _ := activeWorkloads(st)
	if len(active) == 0 {
		s.Phase, s.Priority, s.StartOrders = record.ShutdownStopped, argonv1.Priority_PRIORITY_HIGHEST, nil
		return s
	}
	var running []*catalogv1.Machine
	stopping, nextOrders := map[string]bool{}, map[string]uint32{} // by project
	for _, m := range active {
		switch project := m.GetMeta().GetProject(); {
		case record.AwaitsStopOrder(s, m):
			nextOrders[project] = max(nextOrders[project], m.GetSpec().GetStartOrder())
		case !record.HeldByShutdown(st.Cluster, m):
			running = append(running, m)
		case waited < record.StopTimeout(m)+stopMargin:
			// A file server stops only after its clients, so they must not wait for it.
			stopping[project] = stopping[project] || !record.IsFileServer(m.GetSpec())
		}
	}
	if len(stopping)+len(nextOrders) == 0 && len(running) > 0 {
		s.Priority, s.StartOrders = slices.MinFunc(running, byPriority).GetSpec().GetPriority(), nil
	}
	maps.DeleteFunc(nextOrders, func(project string, _ uint32) bool { return stopping[project] })
	proto.Merge(s, &argonv1.ClusterShutdown{StartOrders: nextOrders})
	return s
}

// nextStarting releases the highest priority that s holds, once the workloads that were released
// earlier have started or are overdue. It returns nil if no workload is held after that.
func nextStarting(st *catalog.State, s *argonv1.ClusterShutdown, waited time.Duration) *argonv1.ClusterShutdown {
	var held []*catalogv1.Machine
	starting := false
	for m := range st.Machines.Values() {
		switch {
		case !record.ToRun(m):
		case record.HeldByShutdown(st.Cluster, m):
			held = append(held, m)
		case m.GetStatus().GetAwaitsStartOrder(): // One project's start delays must not hold up other projects.
		case !record.Healthy(m) && m.GetStatus().GetState() != argonv1.MachineState_MACHINE_STATE_FAILED:
			starting = true
		}
	}
	if len(held) == 0 {
		return nil
	}
	if starting && waited < startTimeout {
		return s
	}
	released := record.Priority(slices.MaxFunc(held, byPriority))
	if held = slices.DeleteFunc(held, func(m *catalogv1.Machine) bool { return record.Priority(m) == released }); len(held) == 0 {
		return nil
	}
	s.Priority = slices.MaxFunc(held, byPriority).GetSpec().GetPriority()
	return s
}

// StepClock measures how long a shutdown has been in its current step.
type StepClock struct {
	step      *argonv1.ClusterShutdown
	restarted bool
	since     time.Time
}

// Elapsed returns the time since the first call that saw the current step.
func (c *StepClock) Elapsed(st *catalog.State, now time.Time) time.Duration {
	restarted, _ := restarts(st)
	if step := st.Cluster.GetShutdown(); !proto.Equal(step, c.step) || restarted != c.restarted {
		*c = StepClock{step, restarted, now}
	}
	return now.Sub(c.since)
}

// Event returns an event about a cluster's shutdown.
func Event(c *argonv1.Cluster, reason, message string) *argonv1.Event {
	return &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: "cluster", SubjectId: c.GetId(), SubjectName: c.GetName(),
		Reason: reason, Message: message,
	}
}
