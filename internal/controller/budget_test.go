package controller

import (
	"slices"
	"testing"
	"time"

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
