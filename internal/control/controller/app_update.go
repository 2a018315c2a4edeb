package controller

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops/appops"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// This file detects failed app updates and rolls them back or pauses them.

// handleFailedUpdate rolls back or pauses an app's rolling update if an updated instance has
// failed. It reports whether the update must not proceed. The "problem" argument describes any other
// problem that the app has, and is appended to the reason for a pause.
func (p *Planner) handleFailedUpdate(g *argonv1.App, instances []*argonv1.Machine, problem string) bool {
	if !g.GetUpdating() || g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return false
	}
	failure := p.updateFailure(g, instances)
	if g.GetUpdatePaused() { // An instance in a crash loop runs briefly, which must not resume the update.
		return failure != nil || slices.ContainsFunc(instances, func(m *argonv1.Machine) bool {
			return m.GetInstanceOf().GetRevision() == g.GetRevision() && !p.onLostServer(m) && !p.isSettled(g, m)
		})
	}
	if failure == nil {
		return false
	}
	if rollsBack(g) {
		err := p.rollBack(g, failure)
		if err == nil {
			return true
		}
		problem = join("cannot roll back: "+err.Error(), problem)
	}
	p.pauseUpdate(g, failure, problem)
	return true
}

// rollsBack reports whether the failure of an app's update starts an automatic rollback. A failed restart
// or automatic rollback does not, because it has not introduced a new spec.
func rollsBack(g *argonv1.App) bool {
	target := apps.RollbackTarget(g)
	if target < 0 || g.GetRestart() == g.GetRevision() || g.GetFailedUpdate().GetRolledBack() {
		return false
	}
	return apps.RollsBack(g.GetSpec(), g.GetHistory()[target].GetSpec())
}

// updateFailure describes why an app's update has failed, or returns nil if it has not.
func (p *Planner) updateFailure(g *argonv1.App, instances []*argonv1.Machine) *argonv1.FailedUpdate {
	for _, m := range instances {
		if reason := p.instanceFailure(g, m); reason != "" {
			return &argonv1.FailedUpdate{
				Revision: g.GetRevision(), Reason: reason, InstanceId: m.GetMeta().GetId(),
				Instance: m.GetInstanceOf().GetNumber(), ServerId: m.GetAssignment().GetServerId(),
			}
		}
	}
	return nil
}

// instanceFailure returns the reason why the update of an instance has failed, or "" if it has not.
func (p *Planner) instanceFailure(g *argonv1.App, m *argonv1.Machine) string {
	c, s, deadline := m.GetInstanceOf(), m.GetStatus(), apps.UpdateDeadline(g.GetSpec())
	if image := s.GetPreparedImage(); apps.AwaitsImage(m) && image.GetImageId() == c.GetNextImageId() {
		return fmt.Sprintf("prepare the image for instance %d: %s", c.GetNumber(), image.GetError())
	}
	// The instance may have restarted before the controller saw the failed state.
	crashed := record.Running(m) && s.GetCrashes() > 0 && s.GetEpoch() > c.GetRevisionEpoch()
	if crashed && c.GetRevision() == g.GetRevision() && !p.onLostServer(m) {
		return fmt.Sprintf("instance %d did not become healthy: %s", c.GetNumber(), s.GetLastFailure())
	}
	if c.GetRevision() != g.GetRevision() || !p.failed(m, deadline) {
		return ""
	}
	cause := s.GetReason()
	if s.GetState() != argonv1.MachineState_MACHINE_STATE_FAILED {
		cause = join(fmt.Sprintf("update deadline of %v exceeded", deadline), cause)
	}
	return fmt.Sprintf("instance %d did not become healthy: %s", c.GetNumber(), cause)
}

// failed reports whether an instance has exited, or has been pending or unhealthy for longer than deadline.
func (p *Planner) failed(m *argonv1.Machine, deadline time.Duration) bool {
	switch s, a := m.GetStatus(), m.GetAssignment(); {
	case record.Healthy(m), p.onLostServer(m):
		return false
	case record.ShuttingDown(p.st.Cluster), s.GetReason() == workload.ShutdownReason:
		return false // stopped on purpose
	case s.GetState() == argonv1.MachineState_MACHINE_STATE_PENDING:
	case record.Leaving(a), a.GetServerId() == "", s.GetEpoch() != a.GetEpoch():
		return false // The status describes an earlier assignment.
	case s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED:
		return true
	}
	return p.statusOlderThan(m, deadline)
}

// rollBack returns an app to an earlier revision. It returns an error if the resulting spec is invalid or
// is no longer allowed.
func (p *Planner) rollBack(g *argonv1.App, failure *argonv1.FailedUpdate) error {
	next, target := proto.CloneOf(g), apps.RollbackTarget(g)
	previous := next.GetHistory()[target]
	if previous.GetUnverified() {
		return errors.New("no earlier revision is known to work")
	}
	next.History = append(slices.Delete(next.GetHistory(), target, target+1), &argonv1.AppRevision{
		Revision: g.GetRevision(), Spec: g.GetSpec(), Since: timestamppb.New(p.now), Failure: failure.GetReason(),
	})
	next.Spec, next.Unverified = apps.RolledBack(g.GetSpec(), previous.GetSpec()), false
	next.Revision++
	next.FailedUpdate = proto.CloneOf(failure)
	next.FailedUpdate.RolledBack = true
	message := fmt.Sprintf("rolled back to revision %d: %s", previous.GetRevision(), failure.GetReason())
	if appops.KeepPortsIfTaken(p.st, next) {
		message = join(message, "the ports remain as they are, because another workload has a former one")
	}
	records, err := appops.PlanAutomaticRollback(p.st, next)
	if err != nil {
		return err
	}
	p.act(Action{
		Why: fmt.Sprintf("app %s %s", g.GetMeta().GetName(), message), Put: records,
		Events: []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_ERROR, "app-rolled-back", message)},
	})
	return nil
}

// pauseUpdate records in the app's status why its rolling update cannot proceed.
// Planner.updateAppStatus clears that reason when the failed instance recovers.
func (p *Planner) pauseUpdate(g *argonv1.App, failure *argonv1.FailedUpdate, problem string) {
	next := proto.CloneOf(g)
	next.UpdatePaused, next.WaitingFor = true, ""
	next.Problem = fieldlimit.Truncate("update paused: " + join(failure.GetReason(), problem))
	if !g.GetFailedUpdate().GetRolledBack() {
		next.FailedUpdate = failure
	}
	p.putApp(g, next, argonv1.Severity_SEVERITY_ERROR, "app-update-paused", next.GetProblem())
}

// updateComplete reports whether an app's instances are at its revision. If the app is running, every
// instance must also exist and have been healthy for apps.MinHealthyTime. A job's revision applies to
// the tasks that start later.
func (p *Planner) updateComplete(g *argonv1.App, instances []*argonv1.Machine) bool {
	running := g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	if running && g.GetSpec().GetJob() == nil && len(instances) < len(apps.Slots(p.st, g)) {
		return false
	}
	return !slices.ContainsFunc(instances, func(m *argonv1.Machine) bool {
		// This pass updates the unaffected instances, which need no further observation.
		outdated := m.GetInstanceOf().GetRevision() != g.GetRevision() && !p.isUnaffected(g, m)
		return !p.onLostServer(m) && (outdated || running && !p.isSettled(g, m))
	})
}

// endUpdate records in g that its update is complete.
func endUpdate(g *argonv1.App, instances []*argonv1.Machine) {
	g.Updating = false
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || len(instances) == 0 {
		return
	}
	g.Unverified = false
	if g.GetFailedUpdate().GetRevision() == g.GetRevision() {
		g.FailedUpdate = nil
	}
}
