package app

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// awaitApp waits until all of an app's instances are in the desired state and then prints the app.
func awaitApp(ctx context.Context, sess *session.Session, c *client.Client, name string, wait cliflag.Wait, f output.Format) error {
	return awaitRevision(ctx, sess, c, name, 0, wait, f)
}

// awaitRevision is like awaitApp, but also returns an error if the app's update to the given
// revision or a later one has already failed.
func awaitRevision(
	ctx context.Context, sess *session.Session, c *client.Client, name string, revision uint32, wait cliflag.Wait,
	f output.Format,
) error {
	app, err := Follow(ctx, sess, c, name, revision, wait)
	if err != nil {
		return err
	}
	return output.PrintOne(sess.Out, f, app, appColumns)
}

// Follow watches an app until it reaches its desired state, fails, or the wait times out.
func Follow(
	ctx context.Context, sess *session.Session, c *client.Client, name string, revision uint32, wait cliflag.Wait,
) (*argonv1.App, error) {
	w := &appWait{name: name, revision: revision, flags: wait}
	return w.run(ctx, sess, c)
}

// FollowDeployment is like Follow, but holds a first start to the standard of an update: the instances must stay
// healthy for appplan.MinHealthyTime.
func FollowDeployment(
	ctx context.Context, sess *session.Session, c *client.Client, name string, revision uint32, wait cliflag.Wait,
) (*argonv1.App, error) {
	w := &appWait{name: name, revision: revision, flags: wait, deployment: true}
	return w.run(ctx, sess, c)
}

// AwaitStart is like Follow, but does not wait for a job to end or for a dependency to appear.
func AwaitStart(ctx context.Context, sess *session.Session, c *client.Client, name string, wait cliflag.Wait) error {
	w := &appWait{name: name, flags: wait, onlyStart: true}
	app, err := w.run(ctx, sess, c)
	if err == nil && app.GetStatus().GetWaitingFor() != "" {
		sess.Warn([]string{progressLine(app)})
	}
	return err
}

func (w *appWait) run(ctx context.Context, sess *session.Session, c *client.Client) (*argonv1.App, error) {
	p := sess.StartProgress("waiting for " + w.name)
	w.started, w.changed = time.Now(), time.Now()
	var app *argonv1.App
	err := watch.Resource(ctx, c, w.name, func(now *argonv1.App) (bool, error) {
		app = now
		p.Set(progressLine(app))
		return w.check(app, time.Now())
	})
	p.Stop()
	return app, err
}

// AwaitUpdates waits for the updates of apps to the given revisions, and reports every failure.
func AwaitUpdates(
	ctx context.Context, sess *session.Session, c *client.Client, revisions map[string]uint32, wait cliflag.Wait,
) error {
	var failures []error
	for _, name := range slices.Sorted(maps.Keys(revisions)) {
		_, err := Follow(ctx, sess, c, name, revisions[name], wait)
		failures = append(failures, err)
	}
	return sess.LastError(failures...)
}

// appWait holds the state of a command that waits for an app.
type appWait struct {
	name string
	// revision is the first revision whose failure is an error. 0 stands for the first revision seen.
	revision         uint32
	flags            cliflag.Wait
	deployment       bool // See FollowDeployment.
	onlyStart        bool // See AwaitStart.
	started, changed time.Time
	lastProgress     string
	// failingSince is when an instance was first seen in the failed state.
	failingSince time.Time
	// readySince is the time at which the app last reached its desired state, or zero if it is not in that state.
	readySince time.Time
}

// isStable reports whether the app is in its desired state. If an instance has crashed recently, that state must
// have lasted for some time, because an instance in a crash loop is briefly healthy after each start. The same holds
// for a new instance that its restart policy would not restart.
func (w *appWait) isStable(app *argonv1.App, now time.Time) bool {
	if app.GetStatus().GetUpdating() || !AtDesiredState(app) {
		w.readySince = time.Time{}
		return false
	}
	w.readySince = cmp.Or(w.readySince, now)
	unproven := slices.ContainsFunc(app.GetStatus().GetInstances(), func(m *argonv1.Machine) bool {
		s := m.GetStatus()
		young := now.Sub(s.GetSince().AsTime()) < appplan.MinHealthyTime
		exitIsFinal := appplan.CanStayStopped(m.GetSpec().GetContainer().GetRestart())
		return client.IsRunning(m) && (s.GetCrashes() > 0 || (w.deployment || exitIsFinal) && young)
	})
	return !unproven || now.Sub(w.readySince) >= appplan.MinHealthyTime
}

// check reports whether the wait is over. It returns an error if the app will not reach its desired
// state.
func (w *appWait) check(app *argonv1.App, now time.Time) (bool, error) {
	noun := nounOf(app)
	w.revision = cmp.Or(w.revision, app.GetStatus().GetRevision())
	for _, r := range app.GetStatus().GetHistory() {
		if r.GetFailure() != "" && r.GetRevision() >= w.revision {
			return false, fmt.Errorf("%s %s: update failed, rolling back: %s (see `argon app logs %s`)",
				noun, w.name, r.GetFailure(), w.name)
		}
	}
	if w.onlyStart && (app.GetSpec().GetJob() != nil || app.GetStatus().GetWaitingFor() != "") {
		return true, nil
	}
	if w.flags.NoWait || w.isStable(app, now) {
		if app.GetStatus().GetFailed() > 0 && app.GetStatus().GetRunEnded() != nil {
			return false, fmt.Errorf("%s %s: %d of %d tasks have failed (see `argon app show %s`)",
				noun, w.name, app.GetStatus().GetFailed(), app.GetStatus().GetDesiredInstances(), w.name)
		}
		return true, nil
	}
	if s := app.GetStatus(); app.GetSpec().GetJob() == nil && s.GetFailed() > 0 && (!s.GetUpdating() || s.GetUpdatePaused()) {
		return false, fmt.Errorf("%s %s: %s (see `argon app logs %[2]s`)", noun, w.name, s.GetProblem())
	}
	if app.GetStatus().GetUpdatePaused() && (w.flags.Timeout == 0 || w.failedPermanently(app, now)) {
		return false, fmt.Errorf("%s %s: %s; it was not rolled back, and continues if the instance becomes healthy (see "+
			"`argon app logs %[2]s`; to go back, run `argon app rollback %[2]s`)",
			noun, w.name, app.GetStatus().GetProblem())
	}
	if looks := progressLine(app); looks != w.lastProgress {
		w.lastProgress, w.changed = looks, now
	}
	why := appplan.Blocker(app.GetStatus())
	for _, m := range app.GetStatus().GetInstances() {
		if s := m.GetStatus(); why == "" && s.GetReason() != "" {
			why = describeInstance(m)
		} else if why == "" && s.GetUnhealthy() {
			why = fmt.Sprintf("instance %d is failing its health check: see `argon app logs %s`",
				m.GetStatus().GetInstanceOf().GetNumber(), w.name)
		}
	}
	if !w.failedPermanently(app, now) {
		stall := workload.StallTimeout
		if app.GetStatus().GetUpdating() { // the controller decides when an update has failed
			stall += appplan.UpdateDeadline(app.GetSpec())
		}
		switch {
		case w.flags.Timeout > 0 && now.Sub(w.started) >= w.flags.Timeout:
			return false, fmt.Errorf("%s %s: %d of %d instances running after %v: %s",
				noun, w.name, app.GetStatus().GetHealthy(), app.GetStatus().GetDesiredInstances(), w.flags.Timeout,
				cmp.Or(why, "see `argon app show "+w.name+"`"))
		case w.flags.Timeout == 0 && now.Sub(w.changed) >= stall:
			return false, fmt.Errorf("%s %s: %d of %d instances running, with no progress for %v: %s",
				noun, w.name, app.GetStatus().GetHealthy(), app.GetStatus().GetDesiredInstances(), stall,
				cmp.Or(why, "see `argon app show "+w.name+"`"))
		}
		return false, nil
	}
	return false, fmt.Errorf("%s %s: %s (see `argon app logs %s`)", noun, w.name, why, w.name)
}

// failedPermanently reports whether an instance has been failing long enough for the failure to
// count as permanent.
func (w *appWait) failedPermanently(app *argonv1.App, now time.Time) bool {
	for _, m := range app.GetStatus().GetInstances() {
		if m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_FAILED &&
			(!app.GetStatus().GetUpdating() || app.GetStatus().GetUpdatePaused()) {
			if w.failingSince.IsZero() {
				w.failingSince = now
			}
			return now.Sub(w.failingSince) >= workload.FailureTimeout
		}
	}
	return false // No instance has failed right now. Keep w.failingSince, because a retry may fail again.
}

// AtDesiredState reports whether all instances of a service are healthy, a job has ended, or a stopped app has no guest.
func AtDesiredState(app *argonv1.App) bool {
	if job := app.GetSpec().GetJob(); job != nil && app.GetStatus().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return app.GetStatus().GetRunEnded() != nil || job.GetSchedule() != ""
	}
	if app.GetStatus().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return app.GetStatus().GetHealthy()+app.GetStatus().GetDone() == app.GetStatus().GetDesiredInstances() &&
			len(app.GetStatus().GetInstances()) == int(app.GetStatus().GetDesiredInstances())
	}
	for _, m := range app.GetStatus().GetInstances() {
		if m.GetStatus().GetAssignedServerId() != "" {
			return false
		}
	}
	return true
}

func progressLine(app *argonv1.App) string {
	line := fmt.Sprintf("%s %s: %d of %d instances running",
		nounOf(app), app.GetMeta().GetName(), app.GetStatus().GetHealthy(), app.GetStatus().GetDesiredInstances())
	if app.GetSpec().GetJob() != nil {
		line = fmt.Sprintf("app %s: %d of %d tasks done, %d running, %d failed",
			app.GetMeta().GetName(), app.GetStatus().GetDone(), app.GetStatus().GetDesiredInstances(),
			app.GetStatus().GetHealthy(), app.GetStatus().GetFailed())
	}
	if app.GetStatus().GetUpdating() {
		old := 0
		for _, m := range app.GetStatus().GetInstances() {
			if m.GetStatus().GetInstanceOf().GetRevision() != app.GetStatus().GetRevision() {
				old++
			}
		}
		line += fmt.Sprintf(", %d to be replaced", old)
	}
	if p := appplan.Blocker(app.GetStatus()); p != "" {
		return line + " (" + p + ")"
	}
	for _, m := range app.GetStatus().GetInstances() { // The counts would push a figure in the reason off the terminal.
		switch s := m.GetStatus(); {
		case s.GetAwaitsImage():
			return fmt.Sprintf("%s %s: %s", nounOf(app), app.GetMeta().GetName(), instanceNote(m))
		case s.GetState() == argonv1.MachineState_MACHINE_STATE_STARTING && s.GetReason() != "":
			return fmt.Sprintf("%s %s, instance %d: %s", nounOf(app), app.GetMeta().GetName(), s.GetInstanceOf().GetNumber(), s.GetReason())
		}
	}
	return line
}

func nounOf(app *argonv1.App) string {
	if record.IsFileServer(app.GetSpec().GetTemplate()) {
		return "share"
	}
	return "app"
}
