package appplan

import (
	"cmp"
	"errors"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TaskPhase is the state of a task in its job's current run.
type TaskPhase uint8

const (
	// TaskPending means that the task needs to be started or retried.
	TaskPending TaskPhase = iota
	// TaskRunning means that the task is running or about to run.
	TaskRunning
	TaskDone
	// TaskFailed means that the task has used all its retries.
	TaskFailed
)

// TaskState returns the state of a task. m is its instance, or nil if there is none yet.
func TaskState(app *catalogv1.App, m *catalogv1.Machine) TaskPhase {
	c := m.GetInstanceOf()
	switch {
	case m == nil || c.GetRun() != app.GetRun():
		return TaskPending
	case record.ToRun(m):
		return TaskRunning
	case c.GetResult() == nil:
		return TaskPending
	case c.GetResult().GetCode() == 0:
		return TaskDone
	case c.GetAttempts() > app.GetSpec().GetJob().GetRetries():
		return TaskFailed
	}
	return TaskPending
}

// Parallelism returns how many of a job's tasks may run at once.
func Parallelism(job *argonv1.Job) uint32 {
	return min(job.GetTasks(), cmp.Or(job.GetParallel(), job.GetTasks()))
}

// Due returns when a cron job should next start: the first scheduled time after its last start, or
// after its creation if it has never run.
func Due(app *catalogv1.App) (time.Time, error) {
	s, err := ParseSchedule(app.GetSpec().GetJob().GetSchedule(), app.GetSpec().GetJob().GetTimeZone())
	if err != nil {
		return time.Time{}, err
	}
	last := app.GetRunStarted()
	if last == nil {
		last = app.GetMeta().GetCreated()
	}
	next := s.Next(last.AsTime())
	if next.IsZero() {
		return next, errors.New("the schedule does not fire in the next five years")
	}
	return next, nil
}
