package backupjob

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// ofKinds returns the entries whose subjects have one of the given kinds.
func ofKinds(entries []*restorer, kinds ...string) []*restorer {
	return slices.DeleteFunc(slices.Clone(entries), func(e *restorer) bool { return !slices.Contains(kinds, e.to.GetKind()) })
}

// inStages divides entries into stages, so that each entry requires only entries of earlier stages.
// The entries of a dependency cycle, and their dependents, share the last stage.
func inStages(entries []*restorer) [][]*restorer {
	stages := [][]*restorer{ofKinds(entries, catalog.KindCluster), ofKinds(entries, catalog.KindShare, catalog.KindVolume)}
	pending := ofKinds(entries, catalog.KindMachine, catalog.KindApp)
	for len(pending) > 0 {
		var ready, blocked []*restorer
		for _, e := range pending {
			if slices.ContainsFunc(pending, e.requires) {
				blocked = append(blocked, e)
			} else {
				ready = append(ready, e)
			}
		}
		if len(ready) == 0 {
			return append(stages, blocked)
		}
		stages, pending = append(stages, ready), blocked
	}
	return stages
}

// requires reports whether another app must be restored first. An app can join only an existing
// messaging group, and a job would create an empty volume in place of a volume in the other app's backup.
func (r *restorer) requires(other *restorer) bool {
	if other == r || other.to.GetKind() != catalog.KindApp || other.to.GetProject() != r.to.GetProject() {
		return false
	}
	spec := r.definition.GetApp().GetSpec()
	if spec.GetTemplate().GetContainer().GetMessagingGroup() == other.to.GetName() {
		return true
	}
	if spec.GetJob() == nil {
		return false
	}
	for _, mount := range spec.GetVolumes() {
		for _, v := range other.definition.GetVolumes() {
			if appplan.MatchesVolume(mount, v.GetMeta().GetName()) {
				return true
			}
		}
	}
	return false
}

func dependsOn(app *catalogv1.App, name string) bool {
	return slices.ContainsFunc(app.GetSpec().GetDependsOn(), func(d *argonv1.AppDependency) bool {
		return d.GetApp() == name
	})
}

// isAwaited reports whether a waiting app, or another app of the recovery, depends on a restored job.
func (p *plan) isAwaited(st *catalog.State, job *catalogv1.App) bool {
	for app := range st.Dependents(job) {
		if app.GetWaitingFor() != "" {
			return true
		}
	}
	return slices.ContainsFunc(p.entries, func(other *restorer) bool {
		return other.to.GetProject() == p.to.GetProject() && dependsOn(other.definition.GetApp(), p.to.GetName())
	})
}

// startAwaitedJobs starts the jobs that have never run, and without which a restored app cannot start. Such a
// job is stopped if it was restored before the app.
func (p *plan) startAwaitedJobs(st *catalog.State, app *catalogv1.App) {
	if app.GetDesired() != desiredRunning || p.definition.GetApp().GetWaitingFor() != "" {
		return
	}
	exists := func(volume string) bool { return catalog.Named(&st.Volumes, volume) != nil }
	for job, dependency := range appplan.AwaitedJobs(st, app) {
		if dependency.GetOptional() || job.GetDesired() != desiredStopped || job.GetRun() > 0 {
			continue
		}
		missing := slices.DeleteFunc(backupplan.MountedNames(st, job), exists)
		wrongFiles := len(missing) > 0 || job.GetMountDropped() || writtenExternalShare(job) != "" && p.isCopy()
		if wrongFiles || job.GetSpec().GetJob().GetSchedule() != "" || tenancy.Reserved(st, job) != "" {
			p.notef("the app waits for job %s, which is stopped", dependency.GetApp())
			continue
		}
		p.notef("job %s is started, because the app waits for its completion", dependency.GetApp())
		job = proto.CloneOf(job)
		job.Desired = desiredRunning
		p.txn.Put(job)
	}
}
