package controller

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file keeps an app available during a rolling update. It runs a surge instance, has servers
// prepare the new image, and drains instances before they stop (docs/decisions/0101).

// surgeState describes the additional instance of a start-first update.
type surgeState struct {
	// instance is the surge instance, if it exists and must be kept.
	instance *catalogv1.Machine
	// pending is set while the update must wait for the surge instance.
	pending bool
	// problem is the reason why the surge instance cannot be created.
	problem string
}

// surge plans the surge instance m, which is nil if it does not exist. The caller must remove m
// unless the result contains it.
func (p *Planner) surge(app *catalogv1.App, regular []*catalogv1.Machine, m *catalogv1.Machine) surgeState {
	if !app.GetUpdating() || app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || !appplan.StartsFirst(app.GetSpec()) {
		return surgeState{}
	}
	needed := slices.ContainsFunc(regular, func(m *catalogv1.Machine) bool { return record.Healthy(m) && p.needsRestart(app, m) })
	if m != nil && !needed { // The trial of the new revision continues while a regular instance fails over.
		needed = slices.ContainsFunc(regular, func(m *catalogv1.Machine) bool { return isRecovering(m) && p.needsRestart(app, m) })
	}
	required := app.GetSpec().GetUpdateOrder() == argonv1.UpdateOrder_UPDATE_ORDER_START_FIRST
	switch {
	case m == nil && !needed:
		return surgeState{}
	case m == nil && slices.ContainsFunc(regular, awaitsServer): // Regular instances get free capacity first.
		return surgeState{pending: required || !slices.ContainsFunc(regular, p.lacksCapacity)}
	case m == nil:
		return p.createSurge(app, required)
	case !required && (p.lacksCapacity(m) || slices.ContainsFunc(regular, p.lacksCapacity)):
		return surgeState{}
	case appplan.Serving(m), needed && isEndedSurge(app, m), needed && record.ToRun(m) && m.GetInstanceOf().GetRevision() == app.GetRevision():
		return surgeState{instance: p.syncInstance(app, m), pending: needed && !p.isSettled(app, m)}
	}
	return surgeState{pending: needed} // The instance is left over from an earlier update.
}

// isEndedSurge reports whether m is the surge instance of the present update, and has exited without a restart. Its result decides
// whether the update proceeds.
func isEndedSurge(app *catalogv1.App, m *catalogv1.Machine) bool {
	return app.GetUpdating() && m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_STOPPED &&
		m.GetInstanceOf().GetNumber() == appplan.SurgeNumber(app.GetSpec()) && appplan.Ending(app, m) != appplan.TaskRunning
}

// createSurge plans the creation of the surge instance. If that is impossible, the update waits if
// the instance is required, and otherwise continues in stop-first order.
func (p *Planner) createSurge(app *catalogv1.App, required bool) surgeState {
	var problem string
	if err := p.checkSurge(app); err != nil {
		problem = err.Error()
	} else if problem = p.createInstance(app, appplan.Slot{Number: appplan.SurgeNumber(app.GetSpec())}); problem == "" {
		return surgeState{pending: true}
	}
	p.wait()
	if !required {
		return surgeState{}
	}
	return surgeState{pending: true, problem: "cannot start an additional instance for the start-first update: " + problem}
}

// checkSurge returns an error if one more instance would escape a firewall rule, would exceed the project's
// quota, or could run only by preempting another workload.
func (p *Planner) checkSurge(app *catalogv1.App) error {
	if err := checkRulesCoverSurge(p.st, app); err != nil {
		return err
	}
	template, project := app.GetSpec().GetTemplate(), app.GetMeta().GetProject()
	if quota := p.st.ProjectByKey(project).GetSpec().GetQuota(); quota != nil {
		usage := tenancy.UsageOf(p.st.InProjectOf(app))
		if _, err := tenancy.CheckQuota(quota, usage, usage.WithInstance(p.st, template)); err != nil {
			return err
		}
	}
	_, err := workload.Place(p.ledger, &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "surge", Project: project}, Kind: record.KindContainer,
		Spec: template, InstanceOf: &argonv1.InstanceOf{AppId: app.GetMeta().GetId()},
	})
	return err
}

// isOnTrial reports whether an app has started instances of an unverified revision, and none of them is healthy.
func (p *Planner) isOnTrial(app *catalogv1.App) (started bool) {
	for m := range p.st.InstancesOf(app.GetMeta().GetId()) {
		if m.GetInstanceOf().GetRevision() != app.GetRevision() || !record.ToRun(m) {
			continue
		}
		if record.Healthy(m) {
			return false
		}
		started = started || m.GetAssignment().GetServerId() != ""
	}
	return started && app.GetUnverified()
}

// isRecovering reports whether an instance is not healthy yet but has not failed either, as during a failover.
func isRecovering(m *catalogv1.Machine) bool {
	return record.ToRun(m) && !record.Healthy(m) && !appplan.HasFailed(m)
}

// awaitsServer reports whether an instance has to be placed before it can run.
func awaitsServer(m *catalogv1.Machine) bool {
	return m.GetAssignment().GetServerId() == "" || record.Leaving(m.GetAssignment()) || m.GetStatus().GetBeforeLoss() != nil
}

// lacksCapacity reports whether an instance has to be placed and fits on no server.
func (p *Planner) lacksCapacity(m *catalogv1.Machine) bool {
	if !awaitsServer(m) {
		return false
	}
	p.wait()
	_, err := workload.Place(p.ledger, m)
	return err != nil
}

// needsRestart reports whether an instance has to stop in order to reach the app's revision.
func (p *Planner) needsRestart(app *catalogv1.App, m *catalogv1.Machine) bool {
	if m.GetInstanceOf().GetRevision() == app.GetRevision() {
		return false
	}
	next := p.specInPlace(app, m)
	return next == nil || !appplan.SameRuntime(m.GetSpec(), next) && !appplan.CanReload(m.GetSpec(), next)
}

// isUnaffected reports whether an instance reaches the app's revision without a restart or a reload signal.
func (p *Planner) isUnaffected(app *catalogv1.App, m *catalogv1.Machine) bool {
	next := p.specInPlace(app, m)
	return next != nil && appplan.SameRuntime(m.GetSpec(), next)
}

// specInPlace returns the spec that an instance has at the app's revision. It returns nil if the instance
// has to stop regardless of that spec.
func (p *Planner) specInPlace(app *catalogv1.App, m *catalogv1.Machine) *argonv1.MachineSpec {
	next := proto.CloneOf(m)
	if p.misplaced(app, m) || m.GetInstanceOf().GetRevision() < app.GetRestart() || appplan.ApplySpec(p.st, app, next) != nil {
		return nil
	}
	return next.GetSpec()
}

// nextImage returns the image that an instance's server should unpack before the instance is
// replaced, or "" if there is none.
func (p *Planner) nextImage(app *catalogv1.App, m *catalogv1.Machine) string {
	image := app.GetSpec().GetTemplate().GetContainer().GetImageId()
	if image == m.GetSpec().GetContainer().GetImageId() || !record.ToRun(m) || !record.Healthy(m) || p.misplaced(app, m) {
		return ""
	}
	return image
}

// drainConnections withdraws an instance from load balancing, and reports whether the instance may
// stop now. There is no delay if no other instance could take its connections.
func (p *Planner) drainConnections(m *catalogv1.Machine) bool {
	since := m.GetInstanceOf().GetWithdrawn()
	switch {
	case !record.Healthy(m) || !record.ToRun(m) || !record.InNetwork(m):
		return true
	case !p.othersServe(m):
		return since != nil || !p.anotherIsLeaving(m)
	case since != nil:
		return p.due(since, appplan.DrainTime)
	}
	next := proto.CloneOf(m)
	next.InstanceOf.Withdrawn = timestamppb.New(p.now)
	p.putMachine(m, next, "is withdrawn from load balancing")
	return false
}

// anotherIsLeaving reports whether a healthy instance of the same app is withdrawn for its move.
func (p *Planner) anotherIsLeaving(m *catalogv1.Machine) bool {
	for other := range p.st.InstancesOf(m.GetInstanceOf().GetAppId()) {
		if other.GetInstanceOf().GetWithdrawn() != nil && record.Healthy(other) && p.willLeave(other) {
			return true
		}
	}
	return false
}

// willLeave reports whether an instance must leave its server, and fits on another.
func (p *Planner) willLeave(m *catalogv1.Machine) bool {
	return p.mustLeave(m) && p.unplaceableReason(m) == ""
}

// othersServe reports whether another instance of the same app accepts new connections.
func (p *Planner) othersServe(m *catalogv1.Machine) bool {
	for other := range p.st.InstancesOf(m.GetInstanceOf().GetAppId()) {
		if other.GetMeta().GetId() != m.GetMeta().GetId() && appplan.Serving(other) {
			return true
		}
	}
	return false
}
