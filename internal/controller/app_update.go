package controller

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file detects failed app updates and rolls them back or pauses them.

// handleFailedUpdate rolls back or pauses an app's rolling update if an updated instance has
// failed. It reports whether the update must not proceed. The "problem" argument describes any other
// problem that the app has, and is appended to the reason for a pause.
func (p *Planner) handleFailedUpdate(app *catalogv1.App, instances []*catalogv1.Machine, problem string) bool {
	if !app.GetUpdating() || app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return false
	}
	failure := p.updateFailure(app, instances)
	if app.GetUpdatePaused() { // An instance in a crash loop runs briefly, which must not resume the update.
		return failure != nil || slices.ContainsFunc(instances, func(m *catalogv1.Machine) bool {
			return m.GetInstanceOf().GetRevision() == app.GetRevision() && !p.onLostServer(m) && !p.isSettled(app, m)
		})
	}
	if failure == nil {
		return false
	}
	if rollsBack(app) {
		err := p.rollBack(app, failure)
		if err == nil {
			return true
		}
		problem = join("cannot roll back: "+err.Error(), problem)
	}
	p.pauseUpdate(app, failure, problem)
	return true
}

// rollsBack reports whether the failure of an app's update starts an automatic rollback. A failed restart
// or automatic rollback does not, because it has not introduced a new spec.
func rollsBack(app *catalogv1.App) bool {
	target := appplan.RollbackTarget(app)
	if target < 0 || app.GetRestart() == app.GetRevision() || app.GetFailedUpdate().GetRolledBack() {
		return false
	}
	return appplan.RollsBack(app.GetSpec(), app.GetHistory()[target].GetSpec())
}

// updateFailure describes why an app's update has failed, or returns nil if it has not.
func (p *Planner) updateFailure(app *catalogv1.App, instances []*catalogv1.Machine) *argonv1.FailedUpdate {
	for _, m := range instances {
		if reason := p.instanceFailure(app, m); reason != "" {
			return &argonv1.FailedUpdate{
				Revision: app.GetRevision(), Reason: reason, InstanceId: m.GetMeta().GetId(),
				Instance: m.GetInstanceOf().GetNumber(), ServerId: m.GetAssignment().GetServerId(),
			}
		}
	}
	return nil
}

// instanceFailure returns the reason why the update of an instance has failed, or "" if it has not.
func (p *Planner) instanceFailure(app *catalogv1.App, m *catalogv1.Machine) string {
	c, s, deadline := m.GetInstanceOf(), m.GetStatus(), appplan.UpdateDeadline(app.GetSpec())
	if image := s.GetPreparedImage(); appplan.AwaitsImage(m) && image.GetImageId() == c.GetNextImageId() {
		return fmt.Sprintf("prepare the image for instance %d: %s", c.GetNumber(), image.GetError())
	}
	if appplan.Ending(app, m) == appplan.TaskFailed {
		return fmt.Sprintf("instance %d did not become healthy: %s", c.GetNumber(), c.GetResult().GetDescription())
	}
	// The instance may have restarted before the controller saw the failed state.
	crashed := record.Running(m) && s.GetCrashes() > 0 && s.GetEpoch() > c.GetRevisionEpoch()
	if crashed && c.GetRevision() == app.GetRevision() && !p.onLostServer(m) {
		return fmt.Sprintf("instance %d did not become healthy: %s", c.GetNumber(), s.GetLastFailure())
	}
	if c.GetRevision() != app.GetRevision() || !p.failed(m, deadline) {
		return ""
	}
	cause := s.GetReason()
	if s.GetState() != argonv1.MachineState_MACHINE_STATE_FAILED {
		cause = join(fmt.Sprintf("update deadline of %v exceeded", deadline), cause)
	}
	return fmt.Sprintf("instance %d did not become healthy: %s", c.GetNumber(), cause)
}

// failed reports whether an instance has exited, or has been pending or unhealthy for longer than deadline.
func (p *Planner) failed(m *catalogv1.Machine, deadline time.Duration) bool {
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
func (p *Planner) rollBack(app *catalogv1.App, failure *argonv1.FailedUpdate) error {
	next, target := proto.CloneOf(app), appplan.RollbackTarget(app)
	previous := next.GetHistory()[target]
	if previous.GetUnverified() {
		return errors.New("no earlier revision is known to work")
	}
	next.History = append(slices.Delete(next.GetHistory(), target, target+1), &argonv1.AppRevision{
		Revision: app.GetRevision(), Spec: app.GetSpec(), Since: timestamppb.New(p.now), Failure: failure.GetReason(),
	})
	next.Spec, next.Unverified = appplan.RolledBack(app.GetSpec(), previous.GetSpec()), false
	next.Revision++
	next.FailedUpdate = proto.CloneOf(failure)
	next.FailedUpdate.RolledBack = true
	message := fmt.Sprintf("rolled back to revision %d: %s", previous.GetRevision(), failure.GetReason())
	if apps.KeepPortsIfTaken(p.st, next) {
		message = join(message, "the ports remain as they are, because another workload has a former one")
	}
	records, err := apps.PlanAutomaticRollback(p.st, next)
	if err != nil {
		return err
	}
	p.act(Action{
		Why: fmt.Sprintf("app %s %s", app.GetMeta().GetName(), message), Put: records, serialize: true,
		Events: []*argonv1.Event{record.AppEvent(app, argonv1.Severity_SEVERITY_ERROR, "app-rolled-back", message)},
	})
	return nil
}

// pauseUpdate records in the app's status why its rolling update cannot proceed.
// Planner.updateAppStatus clears that reason when the failed instance recovers.
func (p *Planner) pauseUpdate(app *catalogv1.App, failure *argonv1.FailedUpdate, problem string) {
	next := proto.CloneOf(app)
	next.UpdatePaused, next.WaitingFor = true, ""
	next.Problem = fieldlimit.Truncate("update paused: " + join(failure.GetReason(), problem))
	if !app.GetFailedUpdate().GetRolledBack() {
		next.FailedUpdate = failure
	}
	p.putApp(app, next, argonv1.Severity_SEVERITY_ERROR, "app-update-paused", next.GetProblem())
}

// updateComplete reports whether an app's instances are at its revision. If the app is running, every
// instance must also exist and have been healthy for appplan.MinHealthyTime. A job's revision applies to
// the tasks that start later.
func (p *Planner) updateComplete(app *catalogv1.App, instances []*catalogv1.Machine) bool {
	running := app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	if running && app.GetSpec().GetJob() == nil && len(instances) < len(appplan.Slots(p.st, app)) {
		return false
	}
	return !slices.ContainsFunc(instances, func(m *catalogv1.Machine) bool {
		// This pass updates the unaffected instances, which need no further observation.
		outdated := m.GetInstanceOf().GetRevision() != app.GetRevision() && !p.isUnaffected(app, m)
		return !p.onLostServer(m) && (outdated || running && !p.isSettled(app, m))
	})
}

// endUpdate records in app that its update is complete.
func endUpdate(app *catalogv1.App, instances []*catalogv1.Machine) {
	app.Updating = false
	if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || len(instances) == 0 {
		return
	}
	app.Unverified = false
	if app.GetFailedUpdate().GetRevision() == app.GetRevision() {
		app.FailedUpdate = nil
	}
}
