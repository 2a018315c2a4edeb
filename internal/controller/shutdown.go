package controller

import (
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// waitsForShutdown reports whether a cluster shutdown suspends the placement, failover and moves of
// a machine that should run. An unassigned machine gets the reason in its status. Every change to
// the cluster record replans all machines, so the machine need not be queued.
func (p *Planner) waitsForShutdown(m *catalogv1.Machine) bool {
	if !record.ToRun(m) || !record.ShuttingDown(p.st.Cluster) && !record.HeldByShutdown(p.st.Cluster, m) {
		return false
	}
	if m.GetAssignment().GetServerId() == "" {
		next := proto.CloneOf(m)
		p.setStatus(next, argonv1.MachineState_MACHINE_STATE_PENDING, workload.ShutdownReason)
		p.putMachine(m, next, "is waiting for the cluster shutdown to end")
	}
	return true
}
