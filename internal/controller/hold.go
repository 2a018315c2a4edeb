package controller

import (
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file keeps machines on a lost server for as long as they must not fail over.

// hold leaves a machine assigned to its lost server, and reports what the machine is waiting for.
// The guest may still be running, so the failover policy is not applied yet.
func (p *Planner) hold(m *catalogv1.Machine, hold workload.Hold) {
	p.wait() // the hold also depends on the leases of the servers that have replicas
	server := p.name(m.GetAssignment().GetServerId())
	reason := hold.Explain(p.st, m)
	if hold == workload.HoldPromised {
		reason = join(reason, p.waitsForDisk(m))
	}
	s := m.GetStatus()
	if s.GetReason() == reason && s.GetState() == argonv1.MachineState_MACHINE_STATE_PENDING &&
		m.GetAssignment().GetMigration() == nil {
		return
	}
	next := proto.CloneOf(m)
	p.endMigration(next, "server "+server+" was lost")
	p.setWaiting(next, reason)
	var events []*argonv1.Event
	if !strings.HasPrefix(m.GetStatus().GetReason(), "server "+server+" is lost") {
		events = append(events, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-lost", reason))
	}
	p.putMachine(m, next, "is waiting: "+reason, events...)
}

// skipsTakeover reports whether a step gives up a machine's latest guest without taking over any of
// its volumes, so that no replica makes the step wait for its promise.
func (p *Planner) skipsTakeover(m *catalogv1.Machine, step workload.Step) bool {
	switch step {
	case workload.Remove, workload.Release:
		return true
	case workload.Schedule, workload.Move:
		return !workload.KeepsVolume(p.st, m)
	}
	return false
}

// waitsForPromises reports whether a machine may still be running on its replicas' promises, and
// requeues the current record if so. One lease TTL after the loss of its server, each replica has
// either stopped promising or lost its own lease.
func (p *Planner) waitsForPromises(m *catalogv1.Machine) bool {
	id := workload.PromisedServer(p.st, m)
	if id == "" {
		return false
	}
	if p.lost(id) && workload.HoldOf(p.st, m) != workload.HoldFormer {
		end := p.seen.Lost[id].Add(leaseTime(p.st))
		if !p.now.Before(end) {
			return false
		}
		p.at(end)
	}
	p.wait()
	return true
}

// waitsForReplicas reports whether a machine's failover must wait because it would need a replica that
// may be partitioned together with the machine's server, and requeues the current record if so. The
// takeover could not complete, but the new assignment would make the server kill its guest on return.
func (p *Planner) waitsForReplicas(m *catalogv1.Machine) bool {
	on := m.GetAssignment().GetServerId()
	if on == "" || !p.appearsLost(on) {
		return false
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		var live, doubtful int
		for _, r := range p.st.Volumes.Get(id).GetReplicas() {
			if !record.InSync(r) || !placement.Alive(p.st, r.GetServerId()) {
				continue
			}
			if live++; p.seen.maySharePartition(p.st, r.GetServerId(), on, p.now) {
				doubtful++
			}
		}
		if live > 0 && doubtful == live {
			p.at(p.now.Add(probeInterval))
			return true
		}
	}
	return false
}

// interrupted reports whether a machine had a guest on a server that is lost, or from which an
// operator has released it.
func (p *Planner) interrupted(m *catalogv1.Machine) bool {
	on := m.GetAssignment().GetServerId()
	return (on == "" || p.lost(on)) && record.Interrupted(m)
}
