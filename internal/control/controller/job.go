package controller

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// This file begins jobs and runs their tasks. A task is a copy that ends by itself; its record
// stays, with how it ended, until the job is begun again.

const (
	// firstRetry is the pause before a task that has failed is tried again; it doubles each time,
	// up to longestRetry.
	firstRetry, longestRetry = time.Second, 5 * time.Minute
	// lateStart is how late a timed job is begun at most, such as by a leader that was not there.
	lateStart = time.Hour
)

// job does what is next about a job's tasks.
func (p *Planner) job(g *argonv1.App, copies map[uint32]*argonv1.Machine) {
	if p.begin(g, copies) {
		return
	}
	job := g.GetSpec().GetJob()
	under, ended, failed := uint32(0), uint32(0), uint32(0)
	problem := ""
	for number := uint32(1); number <= job.GetTasks(); number++ {
		m := copies[number]
		delete(copies, number)
		switch was := apps.TaskState(g, m); {
		case was == apps.TaskDone:
			ended++
		case was == apps.TaskFailed:
			ended++
			failed++
		case g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING:
			if m != nil {
				p.wantCopy(g, m)
			}
		case g.GetRun() == 0 || g.GetRunEnded() != nil: // its time comes
		case job.GetParallel() > 0 && under >= job.GetParallel():
		case m == nil:
			under++
			problem = cmp.Or(problem, p.makeCopy(g, apps.Place{Number: number}))
		default:
			if under++; was == apps.TaskRuns {
				p.limitTask(g, m)
			} else {
				problem = cmp.Or(p.startTask(g, m), problem)
			}
		}
	}
	for _, m := range copies {
		p.removeCopy(m)
	}
	if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && g.GetRun() > 0 && g.GetRunEnded() == nil && ended == job.GetTasks() {
		p.endRun(g, failed)
		return
	}
	p.note(g, nil, problem)
}

// begin begins a job's next run if it is time, and reports whether it has.
func (p *Planner) begin(g *argonv1.App, copies map[uint32]*argonv1.Machine) bool {
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return false
	}
	job, runs := g.GetSpec().GetJob(), g.GetRun() > 0 && g.GetRunEnded() == nil
	next := proto.CloneOf(g)
	if job.GetSchedule() == "" {
		if g.GetRun() > 0 {
			return false
		}
	} else {
		due, err := apps.Due(g)
		switch {
		case err != nil:
			p.note(g, nil, err.Error())
			return true
		case p.now.Before(due):
			p.at(due)
			return false
		case runs && !job.GetReplace(), p.now.Sub(due) > lateStart:
			// Left out; the next time is reckoned from now on.
			why := "its last run has not ended"
			if !runs {
				why = "nobody was there to begin it"
			}
			next.RunStarted = timestamppb.New(p.now)
			p.actJob(g, next, argonv1.Severity_SEVERITY_WARNING, "app-left-out", fmt.Sprintf("the run of %s was left out: %s", due.Format("2006-01-02 15:04 MST"), why))
			return true
		}
	}
	if runs && slices.ContainsFunc(values(copies), func(m *argonv1.Machine) bool { return m.GetAssignment().GetServerId() != "" }) {
		for _, m := range copies { // they end first
			p.removeCopy(m)
		}
		return true
	}
	next.Run++
	next.RunStarted, next.RunEnded = timestamppb.New(p.now), nil
	p.actJob(g, next, argonv1.Severity_SEVERITY_INFO, "app-begun", fmt.Sprintf("run %d has begun", next.GetRun()))
	return true
}

func values(m map[uint32]*argonv1.Machine) []*argonv1.Machine {
	var list []*argonv1.Machine
	for _, v := range m {
		list = append(list, v)
	}
	return list
}

func (p *Planner) endRun(g *argonv1.App, failed uint32) {
	next := proto.CloneOf(g)
	next.RunEnded = timestamppb.New(p.now)
	severity, reason, message := argonv1.Severity_SEVERITY_INFO, "app-done", fmt.Sprintf("run %d: all %d tasks are done", g.GetRun(), g.GetSpec().GetJob().GetTasks())
	if failed > 0 {
		severity, reason = argonv1.Severity_SEVERITY_ERROR, "app-failed"
		message = fmt.Sprintf("run %d: %d of %d tasks have failed", g.GetRun(), failed, g.GetSpec().GetJob().GetTasks())
	}
	p.actJob(g, next, severity, reason, message)
}

func (p *Planner) actJob(g, next *argonv1.App, severity argonv1.Severity, reason, message string) {
	p.act(Action{
		Why: fmt.Sprintf("program %s: %s", g.GetMeta().GetName(), message), Put: []proto.Message{next},
		Events: []*argonv1.Event{record.AppEvent(g, severity, reason, message)},
	})
}

// startTask starts a task again: in another run of its job, or after it has failed. It returns the
// reason if the task cannot be started.
func (p *Planner) startTask(g *argonv1.App, m *argonv1.Machine) (problem string) {
	if m.GetAssignment().GetServerId() != "" {
		return "" // until it has given its server back
	}
	c := m.GetInstanceOf()
	again := c.GetRun() == g.GetRun()
	if again {
		pause := min(firstRetry<<min(c.GetAttempts()-1, 16), longestRetry)
		if next := c.GetResult().GetTime().AsTime().Add(pause); p.now.Before(next) {
			p.at(next)
			return ""
		}
	}
	next := proto.CloneOf(m)
	a, err := p.updateCopy(g, next)
	if err != nil {
		p.wait()
		return fmt.Sprintf("start task %d: %v", c.GetNumber(), err)
	}
	next.InstanceOf.Run, next.InstanceOf.Result = g.GetRun(), nil
	if next.InstanceOf.Attempts = 1; again {
		next.InstanceOf.Attempts = c.GetAttempts() + 1
	}
	next.Run.Desired, next.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_RUNNING, false
	p.putCopy(a, next, fmt.Sprintf("is started in run %d of its job", g.GetRun()))
	return ""
}

// limitTask ends a task that takes too long.
func (p *Planner) limitTask(g *argonv1.App, m *argonv1.Machine) {
	limit := g.GetSpec().GetJob().GetTimeLimit().AsDuration()
	if limit == 0 || !record.Running(m) {
		return
	}
	end := m.GetStatus().GetSince().AsTime().Add(limit)
	if p.now.Before(end) {
		p.at(end)
		return
	}
	next := proto.CloneOf(m)
	next.Run.Desired, next.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_STOPPED, true
	next.InstanceOf.Result = &argonv1.TaskResult{Code: -1, Description: fmt.Sprintf("it took longer than %v", limit), Time: timestamppb.New(p.now)}
	p.putMachine(m, next, next.GetInstanceOf().GetResult().GetDescription())
}
