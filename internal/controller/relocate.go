package controller

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// relocate moves a machine whose server no longer meets its requirements. It never restarts a guest
// that is running.
func (p *Planner) relocate(m *catalogv1.Machine) {
	a := m.GetAssignment()
	if !record.ToRun(m) || !record.Arrived(m) || a.GetMove() != nil || a.GetMigration() != nil || !placement.Alive(p.st, a.GetServerId()) {
		return
	}
	switch mismatch := workload.CheckServerLabels(m, p.st.Servers.Get(a.GetServerId())); {
	case mismatch != nil && record.HasGuest(m):
		p.migrateMisplaced(m, mismatch)
	case mismatch != nil:
		p.placeAgain(m, mismatch.Error())
	case hardware.HasDedicated(m.GetSpec()) && !record.HasGuest(m):
		if p.wait(); !placement.KeepsDedicated(p.st, m) {
			p.placeAgain(m, "its devices, CPUs or huge pages on server "+p.name(a.GetServerId())+" are unavailable")
		}
	}
}

// migrateMisplaced live-migrates a machine to a server that has its labels.
func (p *Planner) migrateMisplaced(m *catalogv1.Machine, mismatch error) {
	p.wait()
	if p.moving(m.GetAssignment().GetServerId()) >= record.Parallel(nil) || workload.PendingCheckpoint(p.st, m) != nil {
		return
	}
	to, err := p.migrationTarget(m)
	if err != nil {
		message := fmt.Sprintf("keeps running although %v: %v", mismatch, err)
		p.act(Action{
			Why: "machine " + m.GetMeta().GetName() + " " + message, EventOnly: true,
			Events: []*argonv1.Event{record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-not-moved", message)},
		})
		return
	}
	next := proto.CloneOf(m)
	workload.RequestMigration(next.Assignment, catalog.NewID(), to, p.now, workload.DefaultMigrationTimeout)
	message := fmt.Sprintf("is migrating because %v", mismatch)
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-moving", message))
}

// placeAgain requests a new assignment for a machine that failed to start, once it fits somewhere.
func (p *Planner) placeAgain(m *catalogv1.Machine, why string) {
	if p.wait(); p.unplaceableReason(m) != "" {
		return
	}
	next := proto.CloneOf(m)
	workload.RequestRestart(next.Assignment, p.now)
	message := "is being placed again because " + why
	p.putMachine(m, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-moving", message))
}
