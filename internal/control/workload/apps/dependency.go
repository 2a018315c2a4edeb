package apps

import (
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// WaitingFor describes the first of an app's dependencies that is not ready, such as "app db to
// become healthy". It returns "" if the app may start.
func WaitingFor(st *catalog.State, g *argonv1.App) string {
	for _, d := range g.GetSpec().GetDependsOn() {
		other := catalog.NamedIn(&st.Apps, g.GetMeta().GetProject(), d.GetApp())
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
func satisfies(st *catalog.State, g *argonv1.App, condition argonv1.DependencyCondition) bool {
	instances := slices.Collect(st.InstancesOf(g.GetMeta().GetId()))
	running := g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	switch condition {
	case argonv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY:
		return running && slices.ContainsFunc(instances, Serving)
	case argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED:
		return g.GetRunEnded() != nil && !slices.ContainsFunc(instances, func(m *argonv1.Machine) bool {
			holdsVolumes := record.Active(m) && len(m.GetSpec().GetVolumeIds()) > 0
			return TaskState(g, m) != TaskDone || holdsVolumes
		})
	}
	return slices.ContainsFunc(instances, func(m *argonv1.Machine) bool {
		return running && record.Running(m) || m.GetInstanceOf().GetResult() != nil
	})
}

// unavailable returns why an app, which may be nil, is not about to meet a condition. It returns ""
// if the app is still starting or working.
func unavailable(st *catalog.State, g *argonv1.App, condition argonv1.DependencyCondition) string {
	completes := condition == argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED
	switch {
	case g == nil:
		return "does not exist"
	case completes && g.GetSpec().GetJob() == nil:
		return "is not a job"
	case g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
		return "is stopped"
	case g.GetRunEnded() != nil && !completes:
		return "has ended"
	case len(Slots(st, g)) == 0:
		return "has no instances"
	}
	for m := range st.InstancesOf(g.GetMeta().GetId()) {
		switch s := m.GetStatus(); {
		case s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED, TaskState(g, m) == TaskFailed:
			return "has failed"
		case s.GetUnhealthy() && s.GetReason() != "" && !completes:
			return "is unhealthy"
		}
	}
	return ""
}

// DependencyCycle returns the names along a chain of dependencies that leads from g back to g, or
// nil if there is none. The state need not contain g.
func DependencyCycle(st *catalog.State, g *argonv1.App) []string {
	name, visited := g.GetMeta().GetName(), map[string]bool{}
	var search func(from *argonv1.App) []string
	search = func(from *argonv1.App) []string {
		for _, d := range from.GetSpec().GetDependsOn() {
			if d.GetApp() == name {
				return []string{from.GetMeta().GetName(), name}
			}
			if visited[d.GetApp()] {
				continue
			}
			visited[d.GetApp()] = true
			if rest := search(catalog.NamedIn(&st.Apps, g.GetMeta().GetProject(), d.GetApp())); rest != nil {
				return append([]string{from.GetMeta().GetName()}, rest...)
			}
		}
		return nil
	}
	return search(g)
}

// Blocker returns the app's problem or the dependency that the app is waiting for, if any.
func Blocker(g *argonv1.App) string {
	if what := g.GetWaitingFor(); what != "" {
		return "waiting for " + what
	}
	return g.GetProblem()
}
