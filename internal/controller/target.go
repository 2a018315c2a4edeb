package controller

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file chooses the failover targets, which prepare the images of workloads in advance (docs/decisions/0128).

const (
	// targetRetryInterval is the time between two attempts to find a target for a workload that has none.
	targetRetryInterval = 10 * time.Second
	// prepareTimeout is how long a drain waits for failover targets, from its start.
	prepareTimeout = 10 * time.Minute
	// maxFailedTargets is the number of servers that may fail to prepare a workload before its image is taken for the cause.
	maxFailedTargets = 3
	// failureMemory is how long those servers are avoided.
	failureMemory = time.Hour
)

// retarget updates a workload's failover target, and reports whether that has changed the record.
func (p *Planner) retarget(m *catalogv1.Machine) bool {
	if p.st.Cluster.GetSchemaVersion() < catalog.FailoverSchema {
		return false
	}
	was, to, since := m.GetFailoverTarget(), p.nextTarget(m), timestamppb.New(p.now)
	var target *catalogv1.FailoverTarget
	var what string
	switch failed := was.GetFailedServerIds(); {
	case to == was.GetServerId() && (len(failed) == 0 || !p.due(was.GetSince(), failureMemory)):
		return false
	case to == was.GetServerId():
		target, what = proto.CloneOf(was), "may try its failed targets again"
		target.FailedServerIds, target.Since = nil, since
	case to != "":
		target, what = &catalogv1.FailoverTarget{ServerId: to, FailedServerIds: failed, Since: since}, "would fail over to "+p.name(to)
	default:
		what = "has no failover target"
	}
	next := proto.CloneOf(m)
	next.FailoverTarget = target
	p.putMachine(m, next, what)
	p.actions[len(p.actions)-1].untracked = true // Any change of any server can make another target the best one.
	return true
}

func (p *Planner) nextTarget(m *catalogv1.Machine) (serverID string) {
	target := m.GetFailoverTarget()
	present := target.GetServerId()
	switch {
	case !workload.NeedsTarget(p.st, m) || workload.HasExcludedTarget(p.st, m):
		return ""
	case !record.HasGuest(m): // A new target must not compete with the workload's own start.
		return present
	case present != "" && !placement.Alive(p.st, present) && !p.mustLeave(m) && !p.lostPastGrace(present):
		return present // A reboot must not make other servers unpack all of its images.
	case placement.Alive(p.st, present) && target.GetError() != "" && len(target.GetFailedServerIds()) >= maxFailedTargets:
		return present
	}
	if serverID = workload.PlaceTarget(p.ledger, m); serverID == "" {
		p.at(p.now.Truncate(targetRetryInterval).Add(targetRetryInterval))
	}
	return serverID
}

// dropExcludedTargets edits records that are about to be written, because any write may name a new image.
func (p *Planner) dropExcludedTargets(records []proto.Message) {
	for _, r := range records {
		if m, ok := r.(*catalogv1.Machine); ok && workload.HasExcludedTarget(p.st, m) {
			m.FailoverTarget = nil
		}
	}
}

// awaitsTarget reports whether a running workload must stay on its drained server, until its target has prepared the images.
// A server that is shutting down cannot wait.
func (p *Planner) awaitsTarget(m *catalogv1.Machine) bool {
	drain := p.st.Servers.Get(m.GetAssignment().GetServerId()).GetDrain()
	if !record.HasGuest(m) || drain == nil || drain.GetLeaving() {
		return false
	}
	if p.retarget(m) {
		return true
	}
	if err := workload.TargetFailure(p.st, m); err != nil {
		p.reportCannotMove(m, err.Error())
		return true
	}
	return p.st.AwaitsTarget(m) && !p.due(drain.GetSince(), prepareTimeout)
}

// preparesMove makes a server the target of a container that rebalancing would move there. It reports whether the move must wait.
func (p *Planner) preparesMove(m *catalogv1.Machine, to string) bool {
	if present := m.GetFailoverTarget().GetServerId(); present == "" || present == to || m.GetRun().GetStartOn() == to {
		return p.st.AwaitsTarget(m)
	}
	next := proto.CloneOf(m)
	next.Run.StartOn = to // PlaceTarget prefers this server.
	p.putMachine(m, next, "is preparing to move to "+p.name(to))
	return true
}
