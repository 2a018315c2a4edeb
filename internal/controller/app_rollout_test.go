package controller

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

const (
	startFirst = argonv1.UpdateOrder_UPDATE_ORDER_START_FIRST
	stopFirst  = argonv1.UpdateOrder_UPDATE_ORDER_STOP_FIRST
)

func TestUpdateOrder(t *testing.T) {
	for name, tt := range map[string]struct {
		order         argonv1.UpdateOrder
		singleton     bool
		memory, quota uint64
		least, most   int // healthy instances during the update
		problem       string
	}{
		"automatic":                     {least: 1, most: 2},
		"stop-first":                    {order: stopFirst, most: 1},
		"singleton":                     {singleton: true, most: 1},
		"full cluster":                  {memory: 12 * gib, most: 1},
		"full quota":                    {quota: gib, most: 1},
		"start-first in a full cluster": {order: startFirst, memory: 12 * gib, least: 1, most: 1, problem: "memory"},
		"start-first with a full quota": {order: startFirst, quota: gib, least: 1, most: 1, problem: "quota"},
	} {
		t.Run(name, func(t *testing.T) {
			app := webApp()
			app.Spec.Instances, app.Spec.UpdateOrder, app.Spec.Singleton, app.Spec.Template.MemoryBytes = new(uint32(1)), tt.order, tt.singleton, cmp.Or(tt.memory, gib)
			r := newAppCluster(t, app, "a")
			if tt.quota > 0 {
				r.Projects.Put("default", &catalogv1.Project{Meta: meta("default"), Spec: &argonv1.ProjectSpec{Quota: &argonv1.Quota{MemoryBytes: &tt.quota}}})
			}
			r.settle()
			r.minHealthy = 1
			r.Apps.Put("g", updated(r.Apps.Get("g"), "new"))
			r.advance(20 * time.Second)
			if r.minHealthy != tt.least || r.maxHealthy != tt.most || r.Machines.Len() != 1 {
				t.Errorf("%d to %d instances were healthy, want %d to %d; now: %v", r.minHealthy, r.maxHealthy, tt.least, tt.most, r.instances())
			}
			if app = r.Apps.Get("g"); app.GetUpdating() != (tt.problem != "") || !strings.Contains(app.GetProblem(), tt.problem) {
				t.Errorf("updating = %v, problem = %q", app.GetUpdating(), app.GetProblem())
			}
		})
	}
}

// Whenever a second update or a rollback interrupts the first, some instance accepts connections, and
// no instance stops without having been withdrawn.
func TestInterruptedUpdateStaysAvailable(t *testing.T) {
	for _, second := range []string{"good", "bad"} {
		for interruptAt := 0; interruptAt < 130; interruptAt += 13 {
			app := webApp()
			app.Spec.Instances, app.Spec.Template.Networks = new(uint32(1)), []*argonv1.NetworkInterface{{NetworkId: "n"}}
			r := newAppCluster(t, app, "a")
			r.Networks.Put("n", overlay("n"))
			r.Servers.Get("a").Capabilities = append(r.Servers.Get("a").Capabilities, record.CapNetworks)
			r.bad = "bad"
			r.settle()
			r.Apps.Put("g", updated(r.Apps.Get("g"), "first"))
			for step := range 300 {
				if step == interruptAt {
					r.Apps.Put("g", updated(r.Apps.Get("g"), second))
				}
				if !r.advanceWithoutFailures() {
					t.Fatalf("%s update at step %d: connections fail at step %d: %v", second, interruptAt, step, r.instances())
				}
			}
			r.expect("web-1@a")
		}
	}
}

// advanceWithoutFailures reports whether some instance accepts connections, and none stops in the next step while it does.
func (r *appCluster) advanceWithoutFailures() bool {
	serving := slices.DeleteFunc(slices.Collect(r.InstancesOf("g")), func(m *catalogv1.Machine) bool { return !appplan.Serving(m) })
	r.advance(100 * time.Millisecond)
	stopped := func(m *catalogv1.Machine) bool { return !record.ToRunHere(r.Machines.Get(m.GetMeta().GetId())) }
	return len(serving) > 0 && !slices.ContainsFunc(serving, stopped)
}

// newBalancedCluster returns the servers a and b, with an app whose two instances are in a network.
func newBalancedCluster(t *testing.T) *appCluster {
	app := webApp()
	app.Spec.Instances, app.Spec.Template.Networks = new(uint32(2)), []*argonv1.NetworkInterface{{NetworkId: "n"}}
	r := newAppCluster(t, app, "a", "b")
	r.Networks.Put("n", overlay("n"))
	for s := range r.Servers.Values() {
		s.Capabilities = append(s.Capabilities, record.CapNetworks)
	}
	return r
}

func TestDrainWithdrawsInstancesFirst(t *testing.T) {
	for _, together := range []bool{false, true} {
		r := newBalancedCluster(t)
		if together {
			r.Servers.Get("b").Drain = &argonv1.Drain{}
		}
		r.settle()
		r.Servers.Get("a").Drain, r.Servers.Get("b").Drain = &argonv1.Drain{}, nil
		for step := range 600 {
			if !r.advanceWithoutFailures() {
				t.Fatalf("together = %v: connections fail at step %d: %v", together, step, r.instances())
			}
		}
		r.expect("web-1@b", "web-2@b")
	}
}

func TestInstanceThatCannotLeaveServesAgain(t *testing.T) {
	r := newBalancedCluster(t)
	r.settle()
	isWithdrawn := func() bool { return catalog.Named(&r.Machines, "web-1").GetInstanceOf().GetWithdrawn() != nil }
	r.Servers.Get("a").Drain = &argonv1.Drain{}
	if r.advanceWithoutFailures(); !isWithdrawn() {
		t.Fatalf("the drain has not withdrawn web-1: %v", r.instances())
	}
	r.Servers.Get("b").Drain = &argonv1.Drain{}
	for range 600 {
		r.advanceWithoutFailures()
	}
	if r.expect("web-1@a", "web-2@b"); isWithdrawn() {
		t.Error("web-1 stays out of load balancing, although it cannot move")
	}
}

func TestUpdateWaitsForImage(t *testing.T) {
	for failure, want := range map[string]string{"": "next", "disk full": "i"} {
		app := webApp()
		app.Spec.Instances, app.Spec.Singleton = new(uint32(1)), true
		r := newAppCluster(t, app, "a")
		r.settle()
		app = updated(r.Apps.Get("g"), "new")
		app.Spec.Template.Container.ImageId = "next"
		r.Apps.Put("g", app)
		r.settle()
		r.expectRunning("new", 0)
		r.prepared = &catalogv1.PreparedImage{ImageId: "next", Error: failure}
		r.settle()
		m := catalog.Named(&r.Machines, "web")
		if m.GetSpec().GetContainer().GetImageId() != want || m.GetInstanceOf().GetNextImageId() != "" || r.Apps.Get("g").GetUpdating() {
			t.Errorf("unpack error %q: the update did not end with image %s: %v", failure, want, m)
		}
	}
}

func TestDependencies(t *testing.T) {
	app, db := webApp(), webApp()
	app.Spec.Instances, app.Spec.DependsOn = new(uint32(1)), []*argonv1.AppDependency{
		{App: "cache", Optional: true}, {App: "db", Condition: argonv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY},
	}
	db.Meta, db.Spec.Template.Container.Command = meta("db"), []string{"db"}
	r := newAppCluster(t, app, "a", "b")
	expect := func(waitingFor string, healthy bool) {
		t.Helper()
		r.settle()
		if got := r.Apps.Get("g").GetWaitingFor(); got != waitingFor || record.Healthy(catalog.Named(&r.Machines, "web-1")) != healthy {
			t.Fatalf("waiting for %q, want %q; instances: %v", got, waitingFor, r.instances())
		}
	}
	expect("app db to become healthy, but db does not exist", false)
	r.Apps.Put("db", db)
	r.unhealthy = "db"
	expect("app db to become healthy", false)
	r.unhealthy = ""
	expect("", true)

	r.unhealthy = "db" // A failover does not wait, but the next start does.
	r.dead(catalog.Named(&r.Machines, "web-1").GetAssignment().GetServerId())
	expect("", true)
	r.set(func(app *catalogv1.App) { app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED })
	expect("", false)
	r.set(func(app *catalogv1.App) { app.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING })
	expect("app db to become healthy", false)
}

func TestDependencyOnJob(t *testing.T) {
	for badTask, want := range map[uint32]string{0: "", 2: "job migrate to complete, but migrate has failed"} {
		app, job := webApp(), jobApp(&argonv1.Job{Tasks: 2})
		app.Spec.DependsOn = []*argonv1.AppDependency{{App: "migrate", Condition: argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED}}
		r := newAppCluster(t, app, "a")
		job.Meta, r.badTask = meta("migrate"), badTask
		r.Apps.Put("migrate", job)
		r.settle()
		if got := r.Apps.Get("g").GetWaitingFor(); got != want || (len(r.instances()) > 0) != (want == "") {
			t.Errorf("waiting for %q, want %q; instances: %v", got, want, r.instances())
		}
	}
}

func TestJobAndAppTakeTurnsWithVolume(t *testing.T) {
	app, job := webApp(), jobApp(&argonv1.Job{Tasks: 1})
	app.Spec.Instances, app.Spec.Volumes = new(uint32(1)), []*argonv1.AppVolume{{Name: "data", Path: "/data", SizeBytes: gib}}
	job.Meta, job.Spec.Volumes = meta("backup"), app.Spec.Volumes
	r := newAppCluster(t, app, "a", "b")
	expectUser := func(name string) {
		t.Helper()
		r.settle()
		users := slices.Collect(r.MachinesOf(catalog.Named(&r.Volumes, "data").GetMeta().GetId()))
		if len(users) != 1 || users[0].GetMeta().GetName() != name || !record.Healthy(users[0]) || r.maxHealthy != 1 {
			t.Fatalf("want only %s to run, but %d instances ran and the volume's users are %v", name, r.maxHealthy, users)
		}
	}
	expectUser("web-1")
	r.Apps.Put("backup", job)
	r.endlessTasks = true
	expectUser("web-1")
	r.set(func(app *catalogv1.App) { app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED })
	expectUser("backup-1")
	r.set(func(app *catalogv1.App) { app.Desired = argonv1.DesiredState_DESIRED_STATE_RUNNING })
	expectUser("backup-1")
	if problem := r.Apps.Get("g").GetProblem(); !strings.Contains(problem, "until app backup") {
		t.Errorf("problem = %q", problem)
	}
	r.endlessTasks = false
	expectUser("web-1")
}

func TestTrialBeginsBeforeTheNewInstanceRuns(t *testing.T) {
	r := newAppCluster(t, webApp(), "a")
	r.settle()
	r.set(func(app *catalogv1.App) { app.Unverified = true })
	for m := range r.Machines.Values() {
		m.Status.State = argonv1.MachineState_MACHINE_STATE_PENDING
	}
	p := new(Planner)
	if p.st = r.State; !p.isOnTrial(r.Apps.Get("g")) {
		t.Error("a failover could spread a revision whose instances are still starting")
	}
}

func TestFailoverDuringUpdateKeepsTheHealthyRevision(t *testing.T) {
	app := webApp()
	app.Spec = specWith(t, `instances: 1 template {container {command: "good"}}`)
	r := newAppCluster(t, app, "a", "b", "c")
	r.Images.Get("i").Copies = append(r.Images.Get("i").Copies, &argonv1.ImageCopy{ServerId: "b", Ready: true})
	r.settle()
	r.expect("web-1@a")
	r.unhealthy = "bad"
	r.update(specWith(t, "instances: 1"), r.unhealthy)
	r.set(func(app *catalogv1.App) { app.Unverified = true })
	r.settle()
	r.Leases.Delete("a")
	r.advance(time.Minute)
	r.expectRunning("good", 1)
}

// A surge instance that is not restarted counts like a regular one, instead of being replaced without end.
func TestSurgeInstanceEnds(t *testing.T) {
	for _, fails := range []bool{false, true} {
		app := webApp()
		app.Spec.Instances = new(uint32(1))
		r := newAppCluster(t, app, "a", "b")
		r.settle()
		if r.ending = "once"; fails {
			r.badTask = appplan.SurgeNumber(app.GetSpec())
		}
		r.update(proto.CloneOf(app.GetSpec()), "once")
		r.advance(time.Minute)
		if got := r.Apps.Get("g"); got.GetUpdating() || got.GetFailedUpdate().GetRolledBack() != fails || r.Machines.Len() != 1 {
			t.Errorf("the surge instance fails = %v: %d instances of %v", fails, r.Machines.Len(), got)
		}
	}
}
