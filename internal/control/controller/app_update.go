package controller

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/tenancy"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// This file detects failed app updates and rolls them back or pauses them.

// handleFailedUpdate rolls back or pauses an app's rolling update if an updated instance has
// failed. It reports whether it did either. The "problem" argument describes any other problem that
// the app has, and is appended to the reason for a pause.
func (p *Planner) handleFailedUpdate(g *argonv1.App, instances []*argonv1.Machine, problem string) bool {
	good := apps.LastGood(g)
	if good < 0 || !g.GetUpdating() || g.GetRestart() == g.GetRevision() || g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return false
	}
	why := p.updateFailure(g, instances)
	if why == "" {
		return false
	}
	if apps.RollsBack(g.GetSpec(), g.GetHistory()[good].GetSpec()) {
		err := p.checkRollbackQuota(g, good)
		if err == nil {
			p.rollBack(g, good, why)
			return true
		}
		p.wait()
		why += "; cannot roll back: " + err.Error()
	}
	if problem != "" {
		why += "; " + problem
	}
	p.pauseUpdate(g, why)
	return true
}

// updateFailure returns the reason why an app's update has failed, or "" if it has not.
func (p *Planner) updateFailure(g *argonv1.App, instances []*argonv1.Machine) string {
	deadline := apps.UpdateDeadline(g.GetSpec())
	for _, m := range instances {
		c, s := m.GetInstanceOf(), m.GetStatus()
		if image := s.GetPreparedImage(); apps.AwaitsImage(m) && image.GetImageId() == c.GetNextImageId() {
			return fmt.Sprintf("prepare the image for instance %d: %s", c.GetNumber(), image.GetError())
		}
		if c.GetRevision() != g.GetRevision() || !p.failed(m, deadline) {
			continue
		}
		cause := s.GetReason()
		if s.GetState() != argonv1.MachineState_MACHINE_STATE_FAILED {
			cause = join(fmt.Sprintf("update deadline of %v exceeded", deadline), cause)
		}
		return fmt.Sprintf("instance %d did not become healthy: %s", c.GetNumber(), cause)
	}
	return ""
}

// failed reports whether an instance has exited, or has been unhealthy for longer than deadline.
func (p *Planner) failed(m *argonv1.Machine, deadline time.Duration) bool {
	if record.Healthy(m) || record.Leaving(m.GetAssignment()) || m.GetAssignment().GetServerId() == "" || m.GetStatus().GetEpoch() != m.GetAssignment().GetEpoch() {
		return false // healthy, or the status describes an earlier assignment
	}
	if record.ShuttingDown(p.st.Cluster) || m.GetStatus().GetReason() == workload.ShutdownReason {
		return false // stopped on purpose
	}
	if m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_FAILED {
		return true
	}
	return p.statusOlderThan(m, deadline)
}

// checkRollbackQuota returns an error if a rollback would exceed the project's quota. That is possible
// because a rollback combines the earlier template with the current number of instances.
func (p *Planner) checkRollbackQuota(g *argonv1.App, good int) error {
	quota := p.st.ProjectByKey(g.GetMeta().GetProject()).GetSpec().GetQuota()
	if quota == nil {
		return nil
	}
	next, after := proto.CloneOf(g), p.st.Clone()
	next.Spec = apps.RolledBack(g.GetSpec(), g.GetHistory()[good].GetSpec())
	after.Apps.Put(g.GetMeta().GetId(), next)
	_, err := tenancy.CheckQuota(quota, tenancy.UsageOf(p.st.InProjectOf(g)), tenancy.UsageOf(after.InProjectOf(g)))
	return err
}

// rollBack returns an app to an earlier revision. The "good" argument is the index of that revision
// in the app's history.
func (p *Planner) rollBack(g *argonv1.App, good int, why string) {
	next := proto.CloneOf(g)
	previous := next.GetHistory()[good]
	next.History = append(slices.Delete(next.GetHistory(), good, good+1), &argonv1.AppRevision{
		Revision: g.GetRevision(), Spec: g.GetSpec(), Since: timestamppb.New(p.now), Failure: why,
	})
	next.Spec = apps.RolledBack(g.GetSpec(), previous.GetSpec())
	next.Revision++
	next.UpdatePaused = false
	message := fmt.Sprintf("rolled back to revision %d: %s", previous.GetRevision(), why)
	p.act(Action{
		Why: fmt.Sprintf("app %s %s", g.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_ERROR, "app-rolled-back", message)},
	})
}

// pauseUpdate records in the app's status why its rolling update cannot proceed.
// Planner.updateAppStatus clears that reason when the failed instance recovers.
func (p *Planner) pauseUpdate(g *argonv1.App, why string) {
	next := proto.CloneOf(g)
	next.UpdatePaused, next.Problem = true, "update paused: "+why
	if proto.Equal(g, next) {
		return
	}
	a := Action{Why: fmt.Sprintf("app %s: %s", g.GetMeta().GetName(), next.GetProblem()), Put: []proto.Message{next}}
	if !g.GetUpdatePaused() {
		a.Events = []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_ERROR, "app-update-paused", next.GetProblem())}
	}
	p.act(a)
}
