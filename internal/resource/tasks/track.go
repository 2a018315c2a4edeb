package tasks

import (
	"cmp"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file holds the pure functions that follow detached tasks.

const (
	running   = argonv1.TaskState_TASK_STATE_RUNNING
	succeeded = argonv1.TaskState_TASK_STATE_SUCCEEDED
	failed    = argonv1.TaskState_TASK_STATE_FAILED
	canceled  = argonv1.TaskState_TASK_STATE_CANCELED
)

// maxTextBytes limits each text in a task.
const maxTextBytes = 500

// end sets the outcome of a task.
func end(t *argonv1.Task, state argonv1.TaskState, result string) {
	t.State, t.Result, t.Cancelable = state, fieldlimit.TruncateTo(result, maxTextBytes), false
	if state == succeeded {
		t.Progress, t.DoneSteps = nil, t.GetTotalSteps()
	}
}

func setProgress(t *argonv1.Task, phase string, done, total uint64) {
	t.Progress = &argonv1.Progress{Phase: fieldlimit.TruncateTo(phase, maxTextBytes), DoneBytes: done, TotalBytes: total}
}

// advance returns a copy of a running task that reflects a state.
func advance(st *catalog.State, t *argonv1.Task) *argonv1.Task {
	t = proto.CloneOf(t)
	switch track := operations[t.GetProcedure()].track; {
	case t.GetRunner() != nil:
		trackRunner(st, t)
	case track == nil: // A newer version started the task.
	case subjectRemoved(st, t):
		end(t, canceled, "the "+t.GetKind()+" was removed")
	default:
		track(st.InProjectOf(t), t)
	}
	return t
}

func subjectRemoved(st *catalog.State, t *argonv1.Task) bool {
	id := t.GetSubjectId()
	return t.GetKind() != catalog.KindCluster && !st.Machines.Has(id) && !st.Apps.Has(id) && !st.Volumes.Has(id) &&
		!st.Servers.Has(id) && !st.Stores.Has(id)
}

// trackRunner fails an attached task whose daemon is gone. A lease that predates the task may belong
// to the previous run of a daemon that is still starting.
func trackRunner(st *catalog.State, t *argonv1.Task) {
	run := t.GetRunner()
	lease := st.Leases.Get(run.GetServerId())
	if lease == nil || lease.GetRunId() != run.GetRunId() && lease.GetRevision() > t.GetMeta().GetCreatedRevision() {
		end(t, failed, "the daemon on server "+resource.ServerName(st, run.GetServerId())+" exited or lost its lease")
	}
}

func beginStart(_ *catalog.State, _ *argonv1.Task, response any) bool {
	return !response.(machineResponse).GetMachine().GetSpec().GetStopped()
}

func trackStart(st *catalog.State, t *argonv1.Task) {
	m := st.Machines.Get(t.GetSubjectId())
	a, status := m.GetAssignment(), m.GetStatus()
	switch {
	case record.Started(m) && !record.Leaving(a):
		end(t, succeeded, record.FormatEnum(status.GetState())+" on server "+resource.ServerName(st, a.GetServerId()))
	case !record.ToRun(m):
		end(t, canceled, "the desired state changed to "+record.FormatEnum(m.GetRun().GetDesired()))
	case status.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED && status.GetEpoch() >= a.GetEpoch() && !record.Leaving(a):
		end(t, failed, status.GetReason())
	default:
		setProgress(t, cmp.Or(status.GetReason(), "starting"), 0, 0)
	}
}

func trackStop(st *catalog.State, t *argonv1.Task) {
	switch m := st.Machines.Get(t.GetSubjectId()); {
	case record.Stopped(m):
		end(t, succeeded, "stopped")
	case record.ToRun(m):
		end(t, canceled, "the machine was started again")
	default:
		setProgress(t, "stopping", 0, 0)
	}
}

func beginMigration(st *catalog.State, t *argonv1.Task, response any) bool {
	a := response.(machineResponse).GetMachine().GetStatus()
	t.Attempt = cmp.Or(a.GetMigration().GetId(), a.GetLastMigration().GetId())
	t.Description += " to " + resource.ServerName(st, cmp.Or(a.GetMigration().GetToServerId(), a.GetLastMigration().GetToServerId()))
	return true
}

func trackMigration(st *catalog.State, t *argonv1.Task) {
	a := st.Machines.Get(t.GetSubjectId()).GetAssignment()
	switch current, last := a.GetMigration(), a.GetLastMigration(); {
	case current.GetId() == t.GetAttempt():
		total := current.GetProgress().GetTotalBytes()
		setProgress(t, record.FormatEnum(current.GetPhase()), total-min(total, current.GetProgress().GetRemainingBytes()), total)
	case last.GetId() != t.GetAttempt():
		end(t, canceled, "superseded by a later operation")
	case last.GetFailure() == "":
		end(t, succeeded, "migrated to server "+resource.ServerName(st, last.GetToServerId()))
	case last.GetCancelled():
		end(t, canceled, last.GetFailure())
	default:
		end(t, failed, last.GetFailure())
	}
}

func beginRollout(_ *catalog.State, t *argonv1.Task, response any) bool {
	app := response.(appResponse).GetApp()
	t.Attempt = fmt.Sprint(app.GetStatus().GetRevision())
	return app.GetStatus().GetUpdating()
}

func trackRollout(st *catalog.State, t *argonv1.Task) {
	app := st.Apps.Get(t.GetSubjectId())
	for _, r := range app.GetHistory() {
		if fmt.Sprint(r.GetRevision()) == t.GetAttempt() && r.GetFailure() != "" {
			end(t, failed, r.GetFailure())
			return
		}
	}
	if fmt.Sprint(app.GetRevision()) != t.GetAttempt() {
		end(t, canceled, fmt.Sprintf("superseded by revision %d", app.GetRevision()))
		return
	}
	t.DoneSteps, t.TotalSteps = 0, uint32(len(appplan.Slots(st, app)))
	for m := range st.InstancesOf(t.GetSubjectId()) {
		if m.GetInstanceOf().GetRevision() == app.GetRevision() && record.Healthy(m) {
			t.DoneSteps = min(t.DoneSteps+1, t.TotalSteps)
		}
	}
	setProgress(t, cmp.Or(appplan.Blocker(app), "replacing instances"), 0, 0)
	if app.GetUpdatePaused() {
		end(t, failed, app.GetProblem())
	} else if !app.GetUpdating() {
		end(t, succeeded, "rolled out revision "+t.GetAttempt())
	}
}

// expireRollout fails the task of a blocked update after one update deadline, plus one for each updated
// instance. The update itself stays pending, as after a Kubernetes Deployment's progress deadline.
func expireRollout(st *catalog.State, t *argonv1.Task, now time.Time) {
	app := st.Apps.Get(t.GetSubjectId())
	perInstance := now.Sub(t.GetMeta().GetCreated().AsTime()) / time.Duration(t.GetDoneSteps()+1)
	if reason := appplan.Blocker(app); reason != "" && perInstance >= appplan.UpdateDeadline(app.GetSpec()) {
		end(t, failed, "update deadline exceeded, and the update is still pending: "+reason)
	}
}

func beginScrub(_ *catalog.State, t *argonv1.Task, response any) bool {
	t.Attempt = fmt.Sprint(response.(*argonv1.ScrubVolumeResponse).GetNumber())
	return true
}

func trackScrub(st *catalog.State, t *argonv1.Task) {
	v := st.Volumes.Get(t.GetSubjectId())
	switch s := v.GetScrub(); {
	case record.ScrubPending(v) && fmt.Sprint(s.GetRequested()) == t.GetAttempt():
		setProgress(t, "scrubbing", st.VolumeStatus.Get(t.GetSubjectId()).GetScrubbedBytes(), v.GetSizeBytes())
	case s.GetUnresolved() > 0:
		end(t, failed, fmt.Sprintf("%d of %d regions are damaged and could not be repaired", s.GetUnresolved(), s.GetRegions()))
	default:
		end(t, succeeded, fmt.Sprintf("%d of %d regions needed repair", s.GetRepaired(), s.GetRegions()))
	}
}

func trackFlatten(st *catalog.State, t *argonv1.Task) {
	v := st.Volumes.Get(t.GetSubjectId())
	if !v.GetBase().GetFlattening() {
		end(t, succeeded, "flattened")
		return
	}
	if problem := apiview.FlattenProblem(st, v); problem != "" {
		end(t, failed, problem)
		return
	}
	var done, total uint64
	for _, r := range v.GetReplicas() {
		if total += v.GetSizeBytes(); r.GetBased() {
			done += placement.ReplicaUsage(st, v, r).GetFlattenedBytes()
		} else {
			done += v.GetSizeBytes()
		}
	}
	setProgress(t, "copying", done, total)
}

func beginMove(_ *catalog.State, t *argonv1.Task, response any) bool {
	t.Attempt = response.(volumeResponse).GetVolume().GetStatus().GetMove().GetStore()
	t.Description += " to store " + t.GetAttempt()
	return t.GetAttempt() != ""
}

func trackMove(st *catalog.State, t *argonv1.Task) {
	switch v := st.Volumes.Get(t.GetSubjectId()); t.GetAttempt() {
	case v.GetMove().GetStore():
		if problem := apiview.MoveProblem(v); problem != "" {
			end(t, failed, problem)
			return
		}
		setProgress(t, cmp.Or(v.GetMove().GetProblem(), "copying"), st.VolumeStatus.Get(t.GetSubjectId()).GetMovedBytes(), v.GetSizeBytes())
	case driver.StoreName(v):
		end(t, succeeded, "moved to store "+driver.StoreName(v))
	default:
		end(t, canceled, "the volume stays in store "+driver.StoreName(v))
	}
}

func trackRollback(st *catalog.State, t *argonv1.Task) {
	status := st.VolumeStatus.Get(t.GetSubjectId())
	setProgress(t, "rolling back", status.GetRollbackDoneBytes(), status.GetRollbackTotalBytes())
	if st.Volumes.Get(t.GetSubjectId()).GetRollbackTo() == 0 {
		end(t, succeeded, "rolled back")
	}
}

func drainAttempt(s *argonv1.Server) string {
	return s.GetDrain().GetSince().AsTime().Format(time.RFC3339Nano)
}

func beginDrain(_ *catalog.State, t *argonv1.Task, response any) bool {
	view := response.(*argonv1.DrainServerResponse).GetServer()
	t.Attempt, t.TotalSteps = drainAttempt(view.GetServer()), uint32(len(view.GetDraining()))
	return true
}

func trackDrain(st *catalog.State, t *argonv1.Task) {
	s := st.Servers.Get(t.GetSubjectId())
	switch left := apiview.DrainBlockers(st, s); {
	case s.GetDrain() == nil || drainAttempt(s) != t.GetAttempt():
		end(t, canceled, "the server was activated")
	case len(left) == 0:
		end(t, succeeded, "drained")
	default:
		t.TotalSteps = max(t.GetTotalSteps(), uint32(len(left)))
		t.DoneSteps = t.GetTotalSteps() - uint32(len(left))
		setProgress(t, left[0].GetText(), 0, 0)
	}
}

func beginRebalance(_ *catalog.State, _ *argonv1.Task, response any) bool {
	return len(response.(*argonv1.RunBalanceResponse).GetMoves()) > 0
}

func trackRebalance(st *catalog.State, t *argonv1.Task) {
	switch {
	case st.Cluster.GetRebalanceRequested() != nil:
		setProgress(t, "moving machines and replicas", 0, 0)
	case t.GetCanceledBy() != "":
		end(t, canceled, "moves that have started will finish")
	default:
		end(t, succeeded, "no moves remain")
	}
}

func trackCARotation(st *catalog.State, t *argonv1.Task) {
	setProgress(t, "renewing certificates", 0, 0)
	if st.Cluster.GetCaRotation() == nil {
		end(t, succeeded, "rotated")
	}
}

func trackKeyRotation(st *catalog.State, t *argonv1.Task) {
	switch r := secret.RotationOf(st.Cluster, st.Servers.Values(), st.Secrets.Values()); {
	case r.Step == secret.Idle:
		end(t, succeeded, "rotated")
	case len(r.Pending) > 0:
		setProgress(t, "waiting for server "+r.Pending[0].GetMeta().GetName(), 0, 0)
	default:
		setProgress(t, "re-encrypting secrets", 0, 0)
	}
}

// readyDeadline limits how long the task of a creation waits. The cluster keeps trying afterwards.
const readyDeadline = 10 * time.Minute

// untilReady returns an operation that follows the conditions of a new resource.
func untilReady(k standard.Kind, title string) operation {
	return operation{
		kind: k.Name(), title: title,
		begin: func(_ *catalog.State, _ *argonv1.Task, response any) bool {
			return response.(appResponse).GetApp().GetSpec().GetJob() == nil // A job may run for any time.
		},
		track: func(st *catalog.State, t *argonv1.Task) {
			trackConditions(t, standard.Current(st, k, t.GetSubjectId()))
		},
		expire: func(_ *catalog.State, t *argonv1.Task, now time.Time) {
			if now.Sub(t.GetMeta().GetCreated().AsTime()) >= readyDeadline {
				end(t, failed, fmt.Sprintf("still not ready after %v: %s", readyDeadline, t.GetProgress().GetPhase()))
			}
		},
	}
}

func trackConditions(t *argonv1.Task, r schema.Object) {
	if r == nil {
		return // advance ends the task when the record is gone.
	}
	switch ready := schema.Condition(r, schema.Ready); {
	case ready.GetHolds():
		end(t, succeeded, "ready")
	case schema.Condition(r, schema.Failed).GetHolds():
		end(t, failed, ready.GetMessage())
	default:
		setProgress(t, ready.GetMessage(), 0, 0)
	}
}
