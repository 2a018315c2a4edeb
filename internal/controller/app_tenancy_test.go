package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

func TestWithdrawnGrantStartsNothing(t *testing.T) {
	grants := []argonv1.HostAccess{argonv1.HostAccess_HOST_ACCESS_CAPABILITIES}
	for name, tt := range map[string]struct {
		spec    string
		stopped bool
		change  func(*catalogv1.App)
		running int
	}{
		"scale up": {"instances: 1", false, func(app *catalogv1.App) { app.Spec.Instances = new(uint32(2)) }, 1},
		"restart":  {"instances: 2", false, func(app *catalogv1.App) { app.Revision, app.Restart = 2, 2 }, 2},
		"start":    {"instances: 1", true, func(app *catalogv1.App) { app.Desired = webApp().GetDesired() }, 0},
		"job run":  {"job {tasks: 1}", false, func(app *catalogv1.App) { app.Run, app.RunEnded = 2, nil }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			app := webApp()
			app.Spec, app.RequiredGrants = specWith(t, tt.spec), grants
			if tt.stopped {
				app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
			}
			r, project := newAppCluster(t, app, "a"), &argonv1.ProjectSpec{HostAccess: grants}
			r.Projects.Put("default", &catalogv1.Project{Meta: meta("default"), Spec: project})
			r.settle()
			project.HostAccess, r.maxHealthy = nil, 0
			r.set(tt.change)
			r.settle()
			problem := r.Apps.Get("g").GetProblem()
			if r.maxHealthy != tt.running || !strings.Contains(problem, "no longer allowed") {
				t.Errorf("%d instances ran, want %d; problem: %q", r.maxHealthy, tt.running, problem)
			}
			project.HostAccess = grants
			if r.settle(); r.Apps.Get("g").GetProblem() != "" {
				t.Errorf("after a new grant: %v", r.Apps.Get("g"))
			}
		})
	}
}

func TestChangedProjectReplansItsApps(t *testing.T) {
	app := webApp()
	app.RequiredGrants = []argonv1.HostAccess{argonv1.HostAccess_HOST_ACCESS_CAPABILITIES}
	r, project := newAppCluster(t, app, "a"), &argonv1.ProjectSpec{HostAccess: app.GetRequiredGrants()}
	r.Projects.Put("default", &catalogv1.Project{Meta: meta("default"), Spec: project})
	r.settle()
	r.unhealthy = "new"
	r.Apps.Put("g", updated(r.Apps.Get("g"), "new"))
	r.advance(5 * time.Second)

	p := NewPlanner()
	p.Plan(r.State, catalog.Changes{All: true}, r.now, r.seen)
	r.State = r.Clone()
	r.Projects.Put("default", &catalogv1.Project{Meta: meta("default"), Spec: &argonv1.ProjectSpec{}})
	changed := map[catalog.Ref]struct{}{{Kind: catalog.KindProject, ID: "default"}: {}}
	got := reasons(p.Plan(r.State, catalog.Changes{Refs: changed}, r.now, r.seen))
	if !slices.Contains(got, "app-incomplete") {
		t.Errorf("got the events %q, want one for the blocked update", got)
	}
}

func TestEverywhereAppStaysWithinQuota(t *testing.T) {
	app, quota := webApp(), &argonv1.Quota{Cpus: new(uint64(2))}
	app.Spec = specWith(t, "everywhere: true")
	r := newAppCluster(t, app, "a", "b", "c")
	r.Projects.Put("default", &catalogv1.Project{Meta: meta("default"), Spec: &argonv1.ProjectSpec{Quota: quota}})
	r.settle()
	r.expect("web-1@a", "web-2@b")
	if problem := r.Apps.Get("g").GetProblem(); !strings.Contains(problem, "vCPU quota") {
		t.Errorf("problem = %q", problem)
	}
	*quota.Cpus = 3
	r.settle()
	r.expect("web-1@a", "web-2@b", "web-3@c")
}

func TestInstanceIsCreatedOnceItsNameIsFree(t *testing.T) {
	app := webApp()
	r, p := newAppCluster(t, app, "a"), NewPlanner()
	r.Machines.Put("other", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "other", Name: appplan.Name(app, 1)}, Spec: &argonv1.MachineSpec{}, Assignment: &catalogv1.Assignment{},
		Run:    &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_STOPPED},
		Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_STOPPED},
	})
	r.settle()
	p.Plan(r.State, catalog.Changes{All: true}, r.now, r.seen)
	r.State = r.Clone()
	r.Machines.Delete("other")
	changed := map[catalog.Ref]struct{}{{Kind: catalog.KindMachine, ID: "other"}: {}}
	got := p.Plan(r.State, catalog.Changes{Refs: changed}, r.now, r.seen)
	if !slices.ContainsFunc(got, func(a Action) bool { return len(a.Create) > 0 }) {
		t.Errorf("got the actions %v, want the creation of the instance", got)
	}
}
