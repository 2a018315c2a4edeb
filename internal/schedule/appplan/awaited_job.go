package appplan

import (
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file covers the jobs whose completion another app awaits, such as schema migrations.

const completed = argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED

// AwaitedJobs yields the existing jobs that an app awaits, each with its dependency.
func AwaitedJobs(st *catalog.State, app *catalogv1.App) iter.Seq2[*catalogv1.App, *argonv1.AppDependency] {
	return func(yield func(*catalogv1.App, *argonv1.AppDependency) bool) {
		for _, d := range app.GetSpec().GetDependsOn() {
			job := catalog.NamedIn(&st.Apps, app.GetMeta().GetProject(), d.GetApp())
			if d.GetCondition() == completed && job.GetSpec().GetJob() != nil && !yield(job, d) {
				return
			}
		}
	}
}

// Awaiting returns the apps that await the completion of a job.
func Awaiting(st *catalog.State, job *catalogv1.App) (list []*catalogv1.App) {
	if job.GetSpec().GetJob() == nil {
		return nil
	}
	for app := range st.Dependents(job) {
		for awaited := range AwaitedJobs(st, app) {
			if awaited.GetMeta().GetId() == job.GetMeta().GetId() {
				list = append(list, app)
			}
		}
	}
	return list
}

// RunIsOutdated reports whether a job without a schedule has ended a run of an earlier revision.
func RunIsOutdated(st *catalog.State, job *catalogv1.App) bool {
	return job.GetRunEnded() != nil && job.GetSpec().GetJob().GetSchedule() == "" &&
		slices.ContainsFunc(slices.Collect(st.InstancesOf(job.GetMeta().GetId())), func(m *catalogv1.Machine) bool {
			return m.GetInstanceOf().GetRun() == job.GetRun() && m.GetInstanceOf().GetRevision() != job.GetRevision()
		})
}

// UpdateWaitsFor is like [WaitingFor], but considers only the dependencies that delay an update.
func UpdateWaitsFor(st *catalog.State, app *catalogv1.App) string {
	if !app.GetUpdating() || app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return ""
	}
	spec := &argonv1.AppSpec{}
	for _, d := range AwaitedJobs(st, app) {
		spec.DependsOn = append(spec.DependsOn, d)
	}
	return WaitingFor(st, &catalogv1.App{Meta: app.GetMeta(), Spec: spec})
}

// VolumeSharingJobs returns the jobs that an app awaits and that mount one of its volumes.
func VolumeSharingJobs(st *catalog.State, app *catalogv1.App) (jobs []*catalogv1.App) {
	for job := range AwaitedJobs(st, app) {
		if MayShareVolumes(job, app) && slices.ContainsFunc(job.GetSpec().GetVolumes(), func(v *argonv1.AppVolume) bool {
			return slices.ContainsFunc(app.GetSpec().GetVolumes(), func(own *argonv1.AppVolume) bool {
				return own.GetName() == v.GetName()
			})
		}) {
			jobs = append(jobs, job)
		}
	}
	return jobs
}
