package appplan

import (
	"fmt"
	"strconv"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// StaysStopped reports whether a restart policy (Container.restart) keeps an instance stopped after it has exited with a
// code. restarts is the number of its preceding failures in a row. A negative code means that Argon has ended the instance.
func StaysStopped(policy string, code, restarts int) bool {
	name, count, limited := strings.Cut(policy, ":")
	limit, _ := strconv.Atoi(count) // The schema has checked it.
	switch {
	case code < 0:
		return false
	case name == "on-failure":
		return code == 0 || limited && restarts >= limit
	}
	return name == "no"
}

// CanStayStopped reports whether a restart policy keeps an instance stopped after some exit.
func CanStayStopped(policy string) bool { return StaysStopped(policy, 0, 0) }

// HasEnded reports whether the restart policy of an instance keeps it stopped, and if so whether its exit code was 0.
func HasEnded(m *catalogv1.Machine) (ended, succeeded bool) {
	of := m.GetInstanceOf()
	ended = of.GetRun() == 0 && of.GetResult() != nil
	return ended, ended && of.GetResult().GetCode() == 0
}

// Ending returns TaskDone or TaskFailed for an instance at its app's revision that the restart policy keeps stopped. It
// returns TaskRunning for any other instance.
func Ending(app *catalogv1.App, m *catalogv1.Machine) TaskPhase {
	switch ended, succeeded := HasEnded(m); {
	case !ended || m.GetInstanceOf().GetRevision() != app.GetRevision():
		return TaskRunning
	case succeeded:
		return TaskDone
	}
	return TaskFailed
}

// Exited describes an instance of an app that has failed and is not restarted, or returns "".
func Exited(st *catalog.State, app *catalogv1.App) string {
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		if of := m.GetInstanceOf(); Ending(app, m) == TaskFailed {
			return fmt.Sprintf("instance %d has exited (%s), and its restart policy keeps it stopped until the app is started again",
				of.GetNumber(), of.GetResult().GetDescription())
		}
	}
	return ""
}
