package backupjob

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

const defaultHookTimeout = time.Minute

// snapshotWithHooks snapshots an app's volumes between its hooks.
func (j *job) snapshotWithHooks(ctx context.Context, w backupplan.Workload) (consistency, error) {
	defer j.runAfterHook()
	before, instances := w.App.GetSpec().GetBackupHooks().GetBefore(), runningInstances(j.View.State(), w.App)
	if err := j.runHook(ctx, w.App, instances, before); err != nil {
		return consistency{}, resource.PrefixError("run the hook before the backup", err)
	}
	result, err := j.snapshotVolumes(ctx, w)
	// An instance that has started since the hook ran is not quiesced.
	if len(before) > 0 && len(instances) > 0 && maps.Equal(instances, runningInstances(j.View.State(), w.App)) {
		result = consistency{quiesced, "the app's hook ran"}
	}
	return result, err
}

// runAfterHook runs the app's second hook if it is due, even if the job was canceled. A failure does
// not invalidate the snapshots, so it is only a warning.
func (j *job) runAfterHook() {
	err := j.retry(j.lifetime, func(ctx context.Context) error {
		st, err := j.CurrentState(ctx)
		if err != nil || !st.BackupJobs.Get(j.id).GetAfterHookDue() {
			return err
		}
		w, _ := backupplan.SourceOf(st, j.spec)
		if err := j.runHook(ctx, w.App, runningInstances(st, w.App), w.App.GetSpec().GetBackupHooks().GetAfter()); err != nil {
			return err
		}
		return j.update(ctx, func(r *argonv1.BackupJob) { r.AfterHookDue = false })
	})
	if err != nil {
		j.warnf("run the hook after the backup: %v", err)
	}
}

// runningInstances returns the start count of each running instance, by instance number.
func runningInstances(st *catalog.State, app *catalogv1.App) map[uint32]uint32 {
	starts := map[uint32]uint32{}
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if record.Running(m) {
			starts[m.GetInstanceOf().GetNumber()] = m.GetStatus().GetStarts()
		}
	}
	return starts
}

// runHook runs a command in all the instances, even if it fails in some.
func (j *job) runHook(ctx context.Context, app *catalogv1.App, instances map[uint32]uint32, command []string) error {
	if len(command) == 0 {
		return nil
	}
	timeout := cmp.Or(app.GetSpec().GetBackupHooks().GetTimeout().AsDuration(), defaultHookTimeout)
	ctx, cancel := context.WithTimeout(resource.Pin(ctx, catalog.KindApp, app.GetMeta()), timeout)
	defer cancel()
	hooks := panics.NewGroup()
	for number := range instances {
		hooks.Go(func() error {
			call := &hookCall{done: ctx.Done(), requests: []*argonv1.ExecInAppRequest{
				{
					Start: &argonv1.ExecInAppRequest_Start{
						Name: app.GetMeta().GetName(), Instance: number, Command: command,
					},
				}, {InputEnds: true},
			}}
			switch err := (apps.Service{Env: j.Env}).ExecInApp(ctx, call); {
			case errors.Is(ctx.Err(), context.DeadlineExceeded):
				return resource.Errorf(resource.ReasonTimeout, "instance %d: timed out after %v", number, timeout)
			case err != nil:
				return resource.Errorf(cmp.Or(reasonOf(err), resource.ReasonUnsuitable), "instance %d: %w", number, err)
			case !call.last.GetEnded() || call.last.GetCode() != 0:
				return resource.Errorf(resource.ReasonUnsuitable,
					"instance %d: exit status %d: run the command in the instance to see its output",
					number, call.last.GetCode())
			}
			return nil
		})
	}
	return hooks.Wait()
}

// hookCall is the client side of ExecInApp for a command without input. It discards the output, which may
// contain secrets, because viewers can read jobs and events.
type hookCall struct {
	done     <-chan struct{}
	requests []*argonv1.ExecInAppRequest
	last     *argonv1.ExecInAppResponse
}

func (c *hookCall) Receive() (next *argonv1.ExecInAppRequest, err error) {
	if len(c.requests) == 0 {
		<-c.done
		return nil, io.EOF
	}
	next, c.requests = c.requests[0], c.requests[1:]
	return next, nil
}

func (c *hookCall) Send(r *argonv1.ExecInAppResponse) error {
	c.last = r
	return nil
}
