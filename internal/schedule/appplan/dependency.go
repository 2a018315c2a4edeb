package appplan

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// WaitingFor describes the first of an app's dependencies that is not ready, such as "app db to
// become healthy". It returns "" if the app may start.
func WaitingFor(st *catalog.State, app *catalogv1.App) string {
	for _, d := range app.GetSpec().GetDependsOn() {
		other := catalog.NamedIn(&st.Apps, app.GetMeta().GetProject(), d.GetApp())
		if other != nil && satisfies(st, other, d.GetCondition()) && !(d.GetCondition() == completed && RunIsOutdated(st, other)) {
			continue
		}
		switch why := unavailable(st, other, d.GetCondition()); {
		case why == "":
			return describeDependency(d)
		case !d.GetOptional():
			return fmt.Sprintf("%s, but %s %s", describeDependency(d), d.GetApp(), why)
		}
	}
	return ""
}

func describeDependency(d *argonv1.AppDependency) string {
	switch d.GetCondition() {
	case argonv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY:
		return "app " + d.GetApp() + " to become healthy"
	case argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED:
		return "job " + d.GetApp() + " to complete"
	}
	return "app " + d.GetApp() + " to start"
}

// satisfies reports whether an app meets a dependent's condition.
func satisfies(st *catalog.State, app *catalogv1.App, condition argonv1.DependencyCondition) bool {
	instances := slices.Collect(st.InstancesOf(app.GetMeta().GetId()))
	running := app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	switch condition {
	case argonv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY:
		return running && slices.ContainsFunc(instances, Serving)
	case argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED:
		return app.GetRunEnded() != nil && !slices.ContainsFunc(instances, func(m *catalogv1.Machine) bool {
			holdsVolumes := record.Active(m) && len(m.GetSpec().GetVolumeIds()) > 0
			return TaskState(app, m) != TaskDone || holdsVolumes
		})
	}
	return slices.ContainsFunc(instances, func(m *catalogv1.Machine) bool {
		return running && record.Running(m) || m.GetInstanceOf().GetResult() != nil
	})
}

// unavailable returns why an app, which may be nil, is not about to meet a condition. It returns ""
// if the app is still starting or working.
func unavailable(st *catalog.State, app *catalogv1.App, condition argonv1.DependencyCondition) string {
	completes := condition == argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED
	switch {
	case app == nil:
		return "does not exist"
	case completes && app.GetSpec().GetJob() == nil:
		return "is not a job"
	case app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
		return "is stopped"
	case app.GetRunEnded() != nil && !completes:
		return "has ended"
	case len(Slots(st, app)) == 0:
		return "has no instances"
	}
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		switch s := m.GetStatus(); {
		case s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED, TaskState(app, m) == TaskFailed:
			return "has failed"
		case s.GetUnhealthy() && s.GetReason() != "" && !completes:
			return "is unhealthy"
		}
	}
	return ""
}

// DependencyCycle returns the names along a chain of dependencies that leads from app back to app, or
// nil if there is none. The state need not contain app.
func DependencyCycle(st *catalog.State, app *catalogv1.App) []string {
	name, visited := app.GetMeta().GetName(), map[string]bool{}
	var search func(from *catalogv1.App) []string
	search = func(from *catalogv1.App) []string {
		for _, d := range from.GetSpec().GetDependsOn() {
			if d.GetApp() == name {
				return []string{from.GetMeta().GetName(), name}
			}
			if visited[d.GetApp()] {
				continue
			}
			visited[d.GetApp()] = true
			if rest := search(catalog.NamedIn(&st.Apps, app.GetMeta().GetProject(), d.GetApp())); rest != nil {
				return append([]string{from.GetMeta().GetName()}, rest...)
			}
		}
		return nil
	}
	return search(app)
}

// Blocker returns the app's problem or the dependency that the app is waiting for, if any.
func Blocker(app interface {
	GetWaitingFor() string
	GetProblem() string
},
) string {
	if what := app.GetWaitingFor(); what != "" {
		return "waiting for " + what
	}
	return app.GetProblem()
}
