package apply

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/cp"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// Execute carries out the changes that `argon apply` has planned. It imports the images, runs the
// plan's steps, and waits for the apps and machines. Steps that are marked as deferred run last,
// because they may refer to app instances. Execute calls beforeSteps once the images and the seeds are ready.
func Execute(
	ctx context.Context, sess *session.Session, c *client.Client, files []*argonv1.ManifestFile,
	plan *argonv1.PlanApplyResponse, seeds []compose.Seed, wait cliflag.Wait, beforeSteps func() error,
) error {
	var first, deferred []*argonv1.ApplyStep
	steps, err := prepareImages(ctx, sess, c, files, plan.GetSteps())
	if err != nil {
		return err
	}
	revisions, err := awaitedRevisions(ctx, c, plan)
	if err != nil {
		return err
	}
	updated, storage := map[string]uint32{}, stepsBeforeSeeds(steps, seeds)
	if err := runSteps(ctx, sess, c, files, storage, updated); err != nil {
		return err
	}
	for _, s := range seeds {
		if err := cp.Seed(ctx, sess, c, s.Dir, s.To.Kind, s.To.Name); err != nil {
			return fmt.Errorf("copy %s to %s: %w", s.Dir, s.To, err)
		}
	}
	if err := beforeSteps(); err != nil {
		return err
	}
	for _, s := range steps[len(storage):] {
		if s.GetDeferred() {
			deferred = append(deferred, s)
		} else {
			first = append(first, s)
		}
	}
	if err := runSteps(ctx, sess, c, files, first, updated); err != nil {
		return err
	}
	if !wait.NoWait {
		if err := awaitAll(ctx, sess, c, plan, revisions, wait); err != nil {
			sess.Warn(strandedRoutes(first))
			return err
		}
		maps.DeleteFunc(updated, func(name string, _ uint32) bool { _, awaited := revisions[name]; return awaited })
		if err := app.AwaitUpdates(ctx, sess, c, updated, wait); err != nil {
			return err
		}
	}
	return runSteps(ctx, sess, c, files, deferred, updated)
}

// strandedRoutes describes the routes whose new port may be closed, because a rollback changes only the app.
func strandedRoutes(steps []*argonv1.ApplyStep) (warnings []string) {
	for _, s := range steps {
		for _, c := range s.GetChanges() {
			if s.GetResource().GetKind() == catalog.KindRoute && c.GetField() == "spec.port" && c.GetCurrent() != "" {
				warnings = append(warnings, fmt.Sprintf("route %s has its new port even if its app has rolled back: to return to "+
					"port %s, apply the former file", s.GetResource().GetName(), c.GetCurrent()))
			}
		}
	}
	return warnings
}

// stepsBeforeSeeds returns the steps up to the last volume or share, if there are seeds. No app may start without its data.
func stepsBeforeSeeds(steps []*argonv1.ApplyStep, seeds []compose.Seed) []*argonv1.ApplyStep {
	for i, s := range slices.Backward(steps) {
		if kind := s.GetResource().GetKind(); len(seeds) > 0 && (kind == catalog.KindVolume || kind == catalog.KindShare) {
			return steps[:i+1]
		}
	}
	return nil
}

// runSteps asks the server to run steps, and shows the progress. It adds the new revisions of apps to the "updated" argument. Those that
// use a changed secret need not be in the files.
func runSteps(
	ctx context.Context, sess *session.Session, c *client.Client,
	files []*argonv1.ManifestFile, steps []*argonv1.ApplyStep, updated map[string]uint32,
) error {
	if len(steps) == 0 {
		return nil // the server would treat an empty list as a request to run every step
	}
	stream, err := c.Documents.Apply(ctx, &argonv1.ApplyRequest{Files: files, Steps: steps})
	if err != nil {
		return err
	}
	defer stream.Close()
	var line *output.Progress
	stop := func() {
		if line != nil {
			line.Stop()
			line = nil
		}
	}
	defer stop()
	for stream.Receive() {
		stop()
		m := stream.Msg()
		sess.Warn(m.GetWarnings())
		maps.Copy(updated, m.GetUpdatedApps())
		reportPendingRestart(sess, title(m.GetResource()), m.GetPendingRestart())
		if !m.GetFinished() {
			line = sess.StartProgress(title(m.GetResource()))
		}
	}
	return stream.Err()
}

func reportPendingRestart(sess *session.Session, subject string, changes []string) {
	for _, change := range changes {
		fmt.Fprintf(sess.Err, "%s: takes effect at the next start: %s\n", subject, change)
	}
}

// confirmRemovals asks the user to confirm the resources that `argon apply` will remove. It is
// called before anything is changed.
func confirmRemovals(ctx context.Context, sess *session.Session, removals []*argonv1.PruneStep, force bool, yes confirm.Flag) error {
	if len(removals) == 0 {
		return nil
	}
	if i := slices.IndexFunc(removals, (*argonv1.PruneStep).GetRunning); i >= 0 && !force {
		return fmt.Errorf("prune %s: it is running: stop it first, or pass --force", title(removals[i].GetResource()))
	}
	warning := fmt.Sprintf("pruning permanently removes %s, including the data of any listed volumes",
		english.Plural(len(removals), "resource", ""))
	return confirm.Ask(ctx, sess, yes, []string{warning}, "prune")
}

// prune removes resources in order, and stops at the first failure. Like the rm commands, it asks
// for confirmation before destroying snapshots, checkpoints or keys.
func prune(
	ctx context.Context, sess *session.Session, c *client.Client, plan *argonv1.PlanApplyRequest,
	removals []*argonv1.PruneStep, force bool, yes confirm.Flag,
) error {
	req := &argonv1.PruneRequest{
		Files: plan.GetFiles(), Selector: plan.GetPruneSelector(), Delete: plan.GetDelete(),
		KeepData: plan.GetKeepData(), Force: force,
	}
	for _, r := range removals {
		req.Kind, req.Name, req.Revision = r.GetResource().GetKind(), r.GetResource().GetName(), r.GetRevision()
		err := confirm.Remove(ctx, sess, yes, req.GetKind(), req.GetName(), func(accepted []string) error {
			req.AcceptedLosses = accepted
			_, err := session.CallWithProgress(ctx, sess, "removing "+title(r.GetResource()), c.Documents.Prune, req)
			return err
		})
		if err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, "%s removed\n", title(r.GetResource()))
	}
	return nil
}

// awaitedRevisions returns, by app name, the first revision whose failure makes the command fail. It must
// run before the steps, because an update can be rolled back before the command waits for that app. A step
// for a secret also starts updates.
func awaitedRevisions(
	ctx context.Context, c *client.Client, plan *argonv1.PlanApplyResponse,
) (map[string]uint32, error) {
	revisions := map[string]uint32{}
	for _, d := range plan.GetResources() {
		if d.GetKind() != "app" {
			continue
		}
		app, err := client.Get[*argonv1.App](ctx, c, d.GetName())
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return nil, err
		}
		revisions[d.GetName()] = app.GetStatus().GetRevision()
		if app.GetStatus().GetUpdatePaused() || app.GetStatus().GetFailedUpdate().GetRevision() == app.GetStatus().GetRevision() {
			revisions[d.GetName()]++ // The files may replace the revision that has already failed.
		}
	}
	return revisions, nil
}

// awaitAll waits for all apps and machines whose desired state is running, and reports every failure.
func awaitAll(
	ctx context.Context, sess *session.Session, c *client.Client,
	plan *argonv1.PlanApplyResponse, revisions map[string]uint32, wait cliflag.Wait,
) (failure error) {
	steps := plan.GetSteps()
	for _, d := range plan.GetResources() {
		switch name := d.GetName(); {
		case d.GetKind() == "machine":
			failure = sess.LastError(failure, machine.AwaitStart(ctx, sess, c, name, wait))
		case d.GetKind() != "app":
		case failure != nil && awaitsDependency(ctx, c, name): // The dependency may be the failed app.
		default:
			v, err := app.FollowDeployment(ctx, sess, c, name, revisions[name], wait)
			i := slices.IndexFunc(steps, func(s *argonv1.ApplyStep) bool { return title(s.GetResource()) == title(d) })
			if err == nil && i >= 0 {
				err = app.AwaitVolumeGrowth(ctx, c, steps[i].GetPreviousVolumes(), v)
			}
			failure = sess.LastError(failure, err)
		}
		if ctx.Err() != nil {
			return cmp.Or(failure, ctx.Err())
		}
	}
	return failure
}

func awaitsDependency(ctx context.Context, c *client.Client, name string) bool {
	res, err := client.Get[*argonv1.App](ctx, c, name)
	return err == nil && res.GetStatus().GetWaitingFor() != ""
}
