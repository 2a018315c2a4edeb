package apps

import (
	"fmt"
	"time"
	_ "time/tzdata" // any server may have to begin a job, also one without that package

	"github.com/robfig/cron/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TaskStates are how a task of a job does in the job's run of now.
type TaskStates uint8

const (
	// TaskWaits: it is to be started, for the first time or once more.
	TaskWaits TaskStates = iota
	// TaskRuns: it runs, or is about to.
	TaskRuns
	TaskDone
	// TaskFailed: it was tried as often as it may be.
	TaskFailed
)

// TaskState is that of a task, whose copy is nil if there is none yet.
func TaskState(g *argonv1.App, m *argonv1.Machine) TaskStates {
	c := m.GetInstanceOf()
	switch {
	case m == nil || c.GetRun() != g.GetRun():
		return TaskWaits
	case record.ToRun(m):
		return TaskRuns
	case c.GetResult() == nil:
		return TaskWaits
	case c.GetResult().GetCode() == 0:
		return TaskDone
	case c.GetAttempts() > g.GetSpec().GetJob().GetRetries():
		return TaskFailed
	}
	return TaskWaits
}

// CheckTime says why a job can't be begun by a time as it is written; nil if it can.
func CheckTime(at, zone string) error { return errOf(schedule(at, zone)) }

func errOf(_ cron.Schedule, err error) error { return err }

func schedule(at, zone string) (cron.Schedule, error) {
	where, err := time.LoadLocation(zone)
	if err != nil {
		return nil, fmt.Errorf("there is no time zone %q: write it like Europe/Berlin", zone)
	}
	s, err := cron.ParseStandard(at)
	if err != nil {
		return nil, fmt.Errorf("%q is no time as cron writes it, such as 0 3 * * *: %w", at, err)
	}
	in := located{s, where}
	if in.Next(time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return nil, fmt.Errorf("%q never comes", at)
	}
	return in, nil
}

// located is a schedule by the clocks of a place. An hour that those leave out in spring is left
// out; of one that comes twice in autumn the first counts.
type located struct {
	cron.Schedule
	where *time.Location
}

func (l located) Next(t time.Time) time.Time { return l.Schedule.Next(t.In(l.where)) }

// Due is when a timed job is to be begun next: the first time after it was begun last, or, if it
// never was, after it was made.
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
