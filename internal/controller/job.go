package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file starts job runs and their tasks. A task is an instance that runs to completion. Its
// record and result are kept until the job's next run.

const (
	// initialRetryDelay is the delay before a failed task is retried. It doubles with each attempt,
	// up to maxRetryDelay.
	initialRetryDelay, maxRetryDelay = time.Second, 5 * time.Minute
	// maxStartDelay is how late a cron job run may start, for example after a period without a
	// leader.
	maxStartDelay = time.Hour
)

// job plans the next step for a job's tasks.
func (p *Planner) job(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) {
	if p.maybeStartRun(app, instances) || app.GetRun() > 0 && app.GetRunEnded() == nil && p.waitsForDependencies(app, instances) {
		return
	}
	job := app.GetSpec().GetJob()
	var active, ended, failed uint32
	for _, m := range instances {
		if isActive(m) {
			active++
		}
	}
	problem := ""
	for number := uint32(1); number <= appplan.Count(app.GetSpec()); number++ {
		m := instances[number]
		delete(instances, number)
		switch was := appplan.TaskState(app, m); {
		case was == appplan.TaskDone:
			ended++
		case was == appplan.TaskFailed:
			ended++
			failed++
		case record.ToRemove(m): // the task is recreated once it is gone
		case app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
			if m != nil {
				p.syncInstance(app, m)
			}
		case app.GetRun() == 0 || app.GetRunEnded() != nil: // waiting for the next run
		case was == appplan.TaskRunning:
			p.limitTask(app, m)
		case !isActive(m) && active >= appplan.Parallelism(job):
		case m == nil:
			active++
			create := func() string { return p.createInstance(app, appplan.Slot{Number: number}) }
			problem = cmp.Or(problem, p.attempt(number, create))
		default:
			if !isActive(m) {
				active++
			}
			problem = cmp.Or(p.attempt(number, func() string { return p.startTask(app, m) }), problem)
		}
	}
	for _, m := range instances {
		p.removeInstance(m)
	}
	if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && app.GetRun() > 0 && app.GetRunEnded() == nil &&
		ended == job.GetTasks() {
		p.endRun(app, failed)
		return
	}
	p.updateAppStatus(app, nil, problem)
}

// isActive reports whether a task counts toward its job's parallelism. A task that is stopping still uses its share
// of the quota.
func isActive(m *catalogv1.Machine) bool {
	return m != nil && (record.ToRun(m) || m.GetAssignment().GetServerId() != "")
}

// maybeStartRun starts a job's next run if it is due. It returns true if the job needs no further
// planning in this pass.
func (p *Planner) maybeStartRun(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) bool {
	if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return false
	}
	job, runs := app.GetSpec().GetJob(), app.GetRun() > 0 && app.GetRunEnded() == nil
	next, now := proto.CloneOf(app), p.now.Add(-p.queue.cron.offset)
	if job.GetSchedule() == "" {
		if app.GetRun() > 0 && !p.needsRerun(app) {
			return false
		}
	} else {
		due, err := appplan.Due(app)
		switch {
		case err != nil:
			p.updateAppStatus(app, nil, err.Error())
			return true
		case app.GetRunStarted().AsTime().Sub(now) > appplan.MaxClockShift:
			next.RunStarted = timestamppb.New(now) // A wrong clock must not suspend the schedule.
			p.act(Action{Why: "app " + app.GetMeta().GetName() + ": reset the schedule", Put: []proto.Message{next}})
			return true
		case now.Before(due):
			p.at(due.Add(p.queue.cron.offset))
			return false
		case runs && !job.GetReplace(), now.Sub(due) > maxStartDelay:
			// Skip this scheduled run of the cron job. Its next run is computed from the current
			// time.
			why := "the previous run is still active"
			if !runs {
				why = "the start deadline was missed"
			}
			next.RunStarted = timestamppb.New(now)
			p.putApp(app, next, argonv1.Severity_SEVERITY_WARNING, "app-run-skipped",
				fmt.Sprintf("skipped the run scheduled for %s: %s", due.Format("2006-01-02 15:04 MST"), why))
			return true
		}
	}
	assigned := func(m *catalogv1.Machine) bool { return m.GetAssignment().GetServerId() != "" }
	if runs && slices.ContainsFunc(slices.Collect(maps.Values(instances)), assigned) {
		for _, m := range instances { // stop the previous run's tasks first
			p.removeInstance(m)
		}
		return true
	}
	next.Run++
	next.RunStarted, next.RunEnded = timestamppb.New(now), nil
	p.putApp(app, next, argonv1.Severity_SEVERITY_INFO, "app-started", fmt.Sprintf("run %d started", next.GetRun()))
	return true
}

// needsRerun reports whether another app awaits a job that has changed since its last run.
func (p *Planner) needsRerun(app *catalogv1.App) bool {
	return appplan.RunIsOutdated(p.st, app) && len(appplan.Awaiting(p.st, app)) > 0
}

func (p *Planner) endRun(app *catalogv1.App, failed uint32) {
	next := proto.CloneOf(app)
	next.RunEnded = timestamppb.New(p.now)
	severity, reason, message := argonv1.Severity_SEVERITY_INFO, "app-done",
		fmt.Sprintf("run %d: all %d tasks completed", app.GetRun(), app.GetSpec().GetJob().GetTasks())
	if failed > 0 {
		severity, reason = argonv1.Severity_SEVERITY_ERROR, "app-failed"
		message = fmt.Sprintf("run %d: %d of %d tasks failed", app.GetRun(), failed, app.GetSpec().GetJob().GetTasks())
	}
	p.putApp(app, next, severity, reason, message)
}

func (p *Planner) putApp(app, next *catalogv1.App, severity argonv1.Severity, reason, message string) {
	p.act(Action{
		Why: fmt.Sprintf("app %s: %s", app.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.AppEvent(app, severity, reason, message)},
	})
}

// startTask restarts a task, either for a new run of its job or after a failure. It returns the
// reason if the task cannot be started.
func (p *Planner) startTask(app *catalogv1.App, m *catalogv1.Machine) (problem string) {
	if m.GetAssignment().GetServerId() != "" {
		return "" // wait until the task is unassigned
	}
	c := m.GetInstanceOf()
	again := c.GetRun() == app.GetRun()
	if again {
		pause := min(initialRetryDelay<<min(c.GetAttempts()-1, 16), maxRetryDelay)
		if next := c.GetResult().GetTime().AsTime().Add(pause); p.now.Before(next) {
			p.at(next)
			return ""
		}
	}
	next := proto.CloneOf(m)
	a, err := p.updateInstance(app, next)
	if err != nil {
		p.wait()
		return fmt.Sprintf("start task %d: %v", c.GetNumber(), err)
	}
	next.InstanceOf.Run, next.InstanceOf.Result = app.GetRun(), nil
	if next.InstanceOf.Attempts = 1; again {
		next.InstanceOf.Attempts = c.GetAttempts() + 1
	}
	next.Run.Desired, next.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_RUNNING, false
	p.putInstance(a, next, fmt.Sprintf("is starting for job run %d", app.GetRun()))
	return ""
}

// limitTask stops a task that exceeds the job's time limit.
func (p *Planner) limitTask(app *catalogv1.App, m *catalogv1.Machine) {
	limit := app.GetSpec().GetJob().GetTimeLimit().AsDuration()
	if limit == 0 || !record.Running(m) || !p.statusOlderThan(m, limit) {
		return
	}
	next := proto.CloneOf(m)
	next.Run.Desired, next.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_STOPPED, true
	next.InstanceOf.Result = &argonv1.TaskResult{
		Code: -1, Description: fmt.Sprintf("exceeded the time limit of %v", limit), Time: timestamppb.New(p.now),
	}
	p.putMachine(m, next, next.GetInstanceOf().GetResult().GetDescription())
}
