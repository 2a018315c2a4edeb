package controller

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// machine plans the next step for a machine's assignment.
func (p *Planner) machine(m *catalogv1.Machine) {
	if record.ToSuspend(m) && m.GetRun().GetResume() == nil { // its memory has not been saved yet
		if !p.beingSuspended(m) {
			next := proto.CloneOf(m)
			next.Run.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING
			p.putMachine(m, next, "is no longer being suspended")
		}
		return
	}
	if p.waitsForShutdown(m) {
		return
	}
	on := m.GetAssignment().GetServerId()
	if on != "" && p.lost(on) {
		if hold := workload.HoldOf(p.st, m); hold != workload.NoHold && hold != workload.HoldFormer {
			p.hold(m, hold)
			return
		}
	}
	if record.StandbyOf(m).GetPhase() == record.StandbyAbandoned && placement.Alive(p.st, on) {
		p.guestLost(m)
		return
	}
	step := workload.Next(asWorkload(m), workload.Server{Lost: on != "" && p.lost(on), Drained: p.mustLeave(m)})
	if p.skipsTakeover(m, step) && p.waitsForPromises(m) {
		return
	}
	switch step {
	case workload.Remove:
		p.withinBudget(m, func() { p.removeMachine(m) })
	case workload.Release:
		p.unplace(m)
	case workload.Schedule:
		p.place(m)
	case workload.Move:
		if why := p.unplaceableReason(m); why != "" {
			p.cancelMove(m, why)
			return
		}
		p.place(m)
	case workload.EndMove:
		p.endMove(m)
	case workload.Leave:
		if p.st.Cluster.GetShutdown() == nil { // after a shutdown, servers first lift their own drains
			p.beginMove(m)
		}
	case workload.Stay:
		if !p.protect(m) && !p.retarget(m) {
			p.relocate(m)
		}
	}
}

// asWorkload extracts the fields that determine a machine's assignment. A newer version of argon
// may have written a desired state that this version does not know. Such a machine is left for the
// newer version to handle.
func asWorkload(m *catalogv1.Machine) workload.Workload {
	w := workload.Workload{Assignment: m.GetAssignment(), Stopped: record.AtRest(m), Arrived: record.Arrived(m)}
	switch m.GetRun().GetDesired() {
	case argonv1.DesiredState_DESIRED_STATE_RUNNING:
		w.Desired = workload.ToRun
	case argonv1.DesiredState_DESIRED_STATE_REMOVED:
		w.Desired = workload.ToRemove
	case argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.DesiredState_DESIRED_STATE_SUSPENDED:
		w.Desired = workload.ToStop
	}
	return w
}

func (p *Planner) removeMachine(m *catalogv1.Machine) {
	p.ledger.DeleteMachine(m)
	a := Action{
		Why:    fmt.Sprintf("%s %s removed", record.Noun(m), m.GetMeta().GetName()),
		Put:    rulesOutliving(p.st, m),
		Delete: []proto.Message{m},
		Events: []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-removed", "removed")},
	}
	unassignFloatingIPs(p.st, m, &a)
	p.act(a)
}

// unplace unassigns a stopped machine from its server. The memory that was reserved for the machine
// becomes available to other machines.
func (p *Planner) unplace(m *catalogv1.Machine) {
	next := proto.CloneOf(m)
	reason := m.GetStatus().GetReason()
	if m.GetAssignment().GetServerId() != "" && p.lost(m.GetAssignment().GetServerId()) {
		reason = fmt.Sprintf("server %s was lost", p.name(m.GetAssignment().GetServerId()))
	}
	p.endMigration(next, "machine was stopped")
	workload.Unassign(next.Assignment)
	next.Assignment.FormerServerId, next.FailoverTarget = "", nil
	state, what := argonv1.MachineState_MACHINE_STATE_STOPPED, "is stopped"
	if record.ToSuspend(m) {
		state, what = argonv1.MachineState_MACHINE_STATE_SUSPENDED, "is suspended"
	} else if next.GetRun().GetResume() == nil {
		record.EndDetaching(next)
	}
	p.setStatus(next, state, reason)
	p.putMachine(m, next, what+" and released its server")
}

// place finds a server for a machine that is unassigned or whose server is lost.
func (p *Planner) place(m *catalogv1.Machine) {
	if on := m.GetAssignment(); on.GetMove().GetPreemptedBy() != "" && !p.lost(on.GetServerId()) {
		p.unassignPreempted(m)
		return
	}
	next := proto.CloneOf(m)
	p.endMigration(next, fmt.Sprintf("server %s was lost", p.name(m.GetAssignment().GetServerId())))
	var events []*argonv1.Event
	prefix, from := "", m.GetAssignment().GetServerId()
	if from != "" && p.lost(from) {
		prefix = fmt.Sprintf("server %s is lost", p.name(from))
		if !strings.HasPrefix(m.GetStatus().GetReason(), prefix) {
			events = append(events, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-lost", prefix))
		}
	}
	if on := m.GetInstanceOf().GetServerId(); on != "" && p.lost(on) {
		// the instance is bound to the lost server, and runs again when that server returns
		if len(m.GetSpec().GetVolumeIds()) > 0 {
			p.wait() // A hold depends on the leases of the servers that have replicas.
		}
		p.setWaiting(next, prefix)
		p.putMachine(m, next, "is waiting for its server", events...)
		return
	}
	if waits := cmp.Or(p.waitsForDisk(m), p.waitsForShare(m)); waits != "" {
		p.wait()
		p.setWaiting(next, join(prefix, waits))
		p.putMachine(m, next, "is waiting: "+waits, events...)
		return
	}
	if p.waitsForReplicas(m) || p.takeOver(m, next, prefix, events) {
		return
	}
	placed, policyEvents := p.onFailure(next)
	serverID, err := workload.Place(p.ledger, placed)
	if err != nil {
		p.wait()
		if waits := p.preemptFor(placed); waits != "" {
			p.setWaiting(next, join(prefix, waits))
			p.putMachine(m, next, waits, events...)
			return
		}
		p.setWaiting(next, join(prefix, err.Error()))
		events = append(events, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-unplaceable", err.Error()))
		p.putMachine(m, next, "cannot be placed: "+err.Error(), events...)
		return
	}
	next, events = placed, append(events, policyEvents...)
	next.Assignment.FormerServerId = workload.PromisedServer(p.st, m)
	workload.Assign(next.Assignment, serverID)
	next.Assignment.Devices = placement.AllocateDevices(p.st, next, p.st.Servers.Get(serverID))
	if next.Run.StartOn = ""; next.GetFailoverTarget().GetServerId() == serverID {
		next.FailoverTarget = nil
	}
	if record.Restarting(m.GetAssignment()) {
		next.Run.ForceStop = false
		prefix = "restarted"
	} else if from != "" && prefix == "" {
		prefix = "moved off server " + p.name(from)
	}
	to := "starting on " + p.name(serverID)
	p.setStatus(next, argonv1.MachineState_MACHINE_STATE_PENDING, join(prefix, to))
	events = append(events, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-placed", to))
	p.putMachine(m, next, "is placed on "+p.name(serverID), events...)
}

// onFailure returns a machine with its failover policy applied, if its server was lost while it was
// running. It does not modify m. The result must be committed only with a new assignment, because
// the lost server would otherwise discard its frozen guest when it returns.
func (p *Planner) onFailure(m *catalogv1.Machine) (*catalogv1.Machine, []*argonv1.Event) {
	if m.GetSpec().GetOnFailure() != argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME || m.GetRun().GetResume() != nil || !p.interrupted(m) {
		return m, nil
	}
	c := workload.LastCheckpoint(p.st, m.GetMeta().GetId())
	if c == nil {
		return m, []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-not-resumed",
			"no checkpoint to resume from; booting instead")}
	}
	m = proto.CloneOf(m)
	m.Run.Resume = &argonv1.Resume{CheckpointId: c.GetMeta().GetId(), BootOnFailure: true}
	m.Run.GenerationId = record.NextGeneration(c.GetMachine(), catalog.NewGeneration())
	return m, []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-resumed-from",
		fmt.Sprintf("resuming from checkpoint %s taken at %s; later changes are lost",
			c.GetMeta().GetName(), c.GetTaken().AsTime().UTC().Format("2006-01-02 15:04:05 MST")))}
}

// endMigration clears a live migration from a machine's record, because the machine's agent is no
// longer performing it.
func (p *Planner) endMigration(m *catalogv1.Machine, why string) {
	workload.EndMigration(m.Assignment, p.st.Servers.Get(m.GetAssignment().GetServerId()), p.now, why)
}

// waitsForShare describes the first share that a workload cannot mount because the share is still being
// created, or returns "" if there is none. A share gets its file server last.
func (p *Planner) waitsForShare(m *catalogv1.Machine) string {
	for _, use := range m.GetSpec().GetShares() {
		needsServer := use.GetPath() != "" && use.GetExternal() == ""
		if needsServer && catalog.NamedIn(&p.st.Machines, m.GetMeta().GetProject(), use.GetName()) == nil {
			return fmt.Sprintf("share %s is still being created", use.GetName())
		}
	}
	return ""
}

// waitsForDisk checks whether all of a machine's volumes are available. It returns a description of
// the first volume that no server can currently serve, or "" if there is none. While a volume is
// unavailable, moving the machine to another server would not help.
func (p *Planner) waitsForDisk(m *catalogv1.Machine) string {
	for _, id := range m.GetSpec().GetVolumeIds() {
		v := p.st.Volumes.Get(id)
		if v == nil {
			return fmt.Sprintf("volume %s no longer exists", id)
		}
		if why := p.driverOf(v).StartBlocker(p.st, v); why != "" {
			return why
		}
	}
	return ""
}

// putMachine plans an update of a machine's record, if the record "next" differs from the record
// "old". Otherwise it does nothing and emits none of the events, so that an unchanged state is not
// reported twice.
func (p *Planner) putMachine(old, next *catalogv1.Machine, what string, events ...*argonv1.Event) {
	if old.GetAssignment().GetEpoch() == next.GetAssignment().GetEpoch() && proto.Equal(old, next) { // comparing epochs first is cheaper
		return
	}
	p.ledger.PutMachine(next)
	p.act(Action{
		Why:    fmt.Sprintf("%s %s %s", record.Noun(next), next.GetMeta().GetName(), what),
		Put:    []proto.Message{next},
		Events: events,
	})
}

// setStatus sets the status of a machine that is not running anywhere. An unchanged status keeps
// its timestamp.
func (p *Planner) setStatus(m *catalogv1.Machine, state argonv1.MachineState, reason string) {
	old := m.GetStatus()
	next := &catalogv1.MachineStatus{
		State: state, Reason: reason, ServerId: m.GetAssignment().GetServerId(), Epoch: m.GetAssignment().GetEpoch(),
		Starts: old.GetStarts(), Since: timestamppb.New(p.now),
	}
	if old.GetState() == state && old.GetServerId() == next.GetServerId() && old.GetEpoch() == next.GetEpoch() {
		next.Since = old.GetSince()
	}
	m.Status = next
}

// setWaiting marks a machine as pending. A machine on a lost server keeps its assignment. If it had a guest, its
// status keeps the reported state, because the server may return and resume that guest.
//
// A machine that has stopped on a live server is unassigned. That server's agent writes the status as long as the
// machine is assigned to it, so the agent and the controller would otherwise overwrite each other without end.
func (p *Planner) setWaiting(m *catalogv1.Machine, reason string) {
	if on := m.GetAssignment().GetServerId(); on != "" && !p.lost(on) {
		workload.Unassign(m.Assignment)
		m.Run.ForceStop = false
	}
	var before *catalogv1.ReportedState
	if record.Interrupted(m) {
		before = record.LastReport(m)
	}
	p.setStatus(m, argonv1.MachineState_MACHINE_STATE_PENDING, reason)
	m.Status.BeforeLoss = before
}

// join joins the parts of a message that are not empty.
func join(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; ")
}
