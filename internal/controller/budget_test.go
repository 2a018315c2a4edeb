package controller

import (
	"slices"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// No action is applied here, so every app is planned again in every pass, as an app that keeps failing is.
func TestSlowProjectTakesTurnsWithItself(t *testing.T) {
	r := newAppCluster(t, webApp(), "a")
	for _, id := range []string{"s1", "s2", "s3"} {
		app := webApp()
		app.Meta = meta(id)
		app.Meta.Project = "slow"
		r.Apps.Put(id, app)
	}
	r.Relink()
	p, clock := NewPlanner(), r.now
	p.budget.clock = func() time.Time {
		if p.subject.ID != "g" {
			clock = clock.Add(2 * projectTimeLimit)
		}
		return clock
	}
	for _, turn := range []string{"s1", "s2", "s3", "s1"} {
		plan := p.Plan(r.State, catalog.Changes{}, r.now, r.seen)
		p.Failed(plan...)
		var created []string
		for _, a := range plan {
			if a.subject.Kind == catalog.KindApp && len(a.Create) > 0 {
				created = append(created, a.subject.ID)
			}
		}
		if slices.Sort(created); !slices.Equal(created, []string{"g", "g", "g", turn}) {
			t.Errorf("the turn of %s: created instances of %v", turn, created)
		}
	}
}

// The removal of an instance rewrites the firewall rules that name it.
func TestSlowRemovalsAreDeferred(t *testing.T) {
	f := newFixture("a")
	for _, id := range []string{"m1", "m2"} {
		f.machine(id, "", argonv1.DesiredState_DESIRED_STATE_REMOVED, argonv1.MachineState_MACHINE_STATE_STOPPED)
	}
	f.Relink()
	p, clock := NewPlanner(), noon
	p.budget.clock = func() time.Time {
		clock = clock.Add(projectTimeLimit)
		return clock
	}
	for _, id := range []string{"m1", "m2"} {
		plan := p.Plan(f.State, catalog.Changes{}, noon, f.watched(noon))
		if len(plan) != 1 || plan[0].subject.ID != id {
			t.Errorf("got %v, want only the removal of %s", plan, id)
		}
	}
}
