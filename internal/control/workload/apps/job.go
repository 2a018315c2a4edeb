package apps

import (
	"fmt"
	"strings"
	"time"
	_ "time/tzdata"

	"github.com/robfig/cron/v3"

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
func TaskState(g *argonv1.App, m *argonv1.Machine) TaskPhase {
	c := m.GetInstanceOf()
	switch {
	case m == nil || c.GetRun() != g.GetRun():
		return TaskPending
	case record.ToRun(m):
		return TaskRunning
	case c.GetResult() == nil:
		return TaskPending
	case c.GetResult().GetCode() == 0:
		return TaskDone
	case c.GetAttempts() > g.GetSpec().GetJob().GetRetries():
		return TaskFailed
	}
	return TaskPending
}

// CheckSchedule validates a cron schedule and time zone.
func CheckSchedule(at, zone string) error { return errOf(schedule(at, zone)) }

func errOf(_ cron.Schedule, err error) error { return err }

func schedule(at, zone string) (cron.Schedule, error) {
	where, err := time.LoadLocation(zone)
	if err != nil {
		return nil, fmt.Errorf("unknown time zone %q (want a name such as Europe/Berlin)", zone)
	}
	if strings.Contains(at, "TZ=") { // The parser panics if no expression follows this prefix.
		return nil, fmt.Errorf("invalid cron schedule %q: set the time zone separately", at)
	}
	s, err := cron.ParseStandard(at)
	if err != nil {
		return nil, fmt.Errorf("invalid cron schedule %q (want an expression such as 0 3 * * *): %w", at, err)
	}
	in := zonedSchedule{s, where}
	if in.Next(time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return nil, fmt.Errorf("schedule %q never fires", at)
	}
	return in, nil
}

// zonedSchedule evaluates a schedule in a time zone. If a daylight saving change skips a scheduled
// time, the job does not run at that time. If the change repeats a scheduled time, the job runs
// only at the first occurrence.
type zonedSchedule struct {
	cron.Schedule
	location *time.Location
}

func (l zonedSchedule) Next(t time.Time) time.Time { return l.Schedule.Next(t.In(l.location)) }

// Due returns when a cron job should next start: the first scheduled time after its last start, or
// after its creation if it has never run.
func Due(g *argonv1.App) (time.Time, error) {
	s, err := schedule(g.GetSpec().GetJob().GetSchedule(), g.GetSpec().GetJob().GetTimeZone())
	if err != nil {
		return time.Time{}, err
	}
	last := g.GetRunStarted()
	if last == nil {
		last = g.GetMeta().GetCreated()
	}
	return s.Next(last.AsTime()), nil
}
