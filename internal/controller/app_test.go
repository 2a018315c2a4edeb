package controller

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// webApp returns an app named web with three instances.
func webApp() *catalogv1.App {
	return &catalogv1.App{
		Meta: &argonv1.Meta{Id: "g", Name: "web", Revision: 7}, Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING, Revision: 1,
		Spec: &argonv1.AppSpec{Instances: new(uint32(3)), Template: &argonv1.MachineSpec{MemoryBytes: 64 << 20, Container: &argonv1.Container{ImageId: "i"}}},
	}
}

// updated returns a new revision of app with a different command.
func updated(app *catalogv1.App, command string) *catalogv1.App {
	app = proto.CloneOf(app)
	apps.NewRevision(catalog.NewState(), app, proto.CloneOf(app.GetSpec()), nil)
	app.Spec.Template.Container.Command = []string{command}
	return app
}

func overlay(name string) *catalogv1.Network {
	kind := &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.7.0.0/16"}}}
	return &catalogv1.Network{Meta: meta(name), Spec: &argonv1.NetworkSpec{Kind: kind}}
}

// appCluster simulates a cluster with one app and agents that follow their assignments.
type appCluster struct {
	*testing.T
	fixture
	now  time.Time
	seen Observation
	// bad is a command whose instances exit immediately.
	bad string
	// crashing is a command whose instances are running again after repeated crashes.
	crashing string
	// unhealthy is a command whose instances run but fail their health check.
	unhealthy string
	// minHealthy is the lowest number of instances that were healthy at the same time, since the
	// test last reset this field.
	minHealthy   int
	eventReasons []string
	// badTask is the instance number of the job task that is made to fail. maxHealthy is the
	// highest number of tasks that ran at once.
	badTask    uint32
	maxHealthy int
	// prepared is the result that agents report for an instance's next image.
	prepared *catalogv1.PreparedImage
	// ending is a command whose instances end like tasks, because they are not restarted.
	ending string
	// endlessTasks keeps job tasks from completing.
	endlessTasks bool
	// clockOffset is how far the agents' clocks are ahead of the leader's.
	clockOffset time.Duration
}

func newAppCluster(t *testing.T, app *catalogv1.App, servers ...string) *appCluster {
	f := newFixture(servers...)
	f.Cluster = &argonv1.Cluster{Settings: &argonv1.Settings{}}
	f.Images.Put("i", &catalogv1.Image{
		Meta: meta("i"), SourceFormat: "app", SizeBytes: gib,
		Copies: []*argonv1.ImageCopy{{ServerId: servers[0], Ready: true}},
	})
	f.Networks.Put("default", overlay("default"))
	f.Apps.Put("g", app)
	f.Relink()
	return &appCluster{T: t, fixture: f, now: noon, seen: f.watched(noon)}
}

// advance runs the planner and the simulated agents for d of simulated time.
func (r *appCluster) advance(d time.Duration) {
	r.Helper()
	p, changes, told := NewPlanner(), catalog.Changes{All: true}, map[string]bool{}
	p.reportedLost = told
	for end := r.now.Add(d); r.now.Before(end); r.now = r.now.Add(100 * time.Millisecond) {
		r.seen = r.seen.Observe(r.State, r.now)
		plan := p.Plan(r.State, changes, r.now, r.seen)
		r.State, changes = r.Clone(), catalog.Changes{Refs: map[catalog.Ref]struct{}{}}
		for _, a := range plan {
			for _, ref := range r.carry(a) {
				changes.Refs[ref] = struct{}{}
			}
			r.eventReasons = append(r.eventReasons, reasons([]Action{a})...)
			p.Done(a)
		}
		well := 0
		for id, m := range maps.Collect(r.Machines.All()) {
			if next := r.agent(m); next != nil {
				r.Machines.Put(id, next)
				changes.Refs[catalog.Ref{Kind: catalog.KindMachine, ID: id}] = struct{}{}
			}
			if record.Healthy(r.Machines.Get(id)) {
				well++
			}
		}
		r.minHealthy, r.maxHealthy = min(r.minHealthy, well), max(r.maxHealthy, well)
	}
}

// agent returns an instance as its server's agent would update it, or nil if nothing changes.
func (r *appCluster) agent(m *catalogv1.Machine) *catalogv1.Machine {
	on := m.GetAssignment().GetServerId()
	if on == "" || !r.Leases.Has(on) || r.now.UnixMilli()/100%3 != 0 { // simulate agent latency
		return nil
	}
	next := proto.CloneOf(m)
	state, reason := argonv1.MachineState_MACHINE_STATE_RUNNING, ""
	switch {
	case !record.ToRunHere(m):
		state = argonv1.MachineState_MACHINE_STATE_STOPPED
	case r.bad != "" && slices.Contains(m.GetSpec().GetContainer().GetCommand(), r.bad):
		state, reason = argonv1.MachineState_MACHINE_STATE_FAILED, "exit status 1"
	}
	ends := m.GetInstanceOf().GetRun() > 0 && !r.endlessTasks || slices.Contains(m.GetSpec().GetContainer().GetCommand(), r.ending)
	if c := next.GetInstanceOf(); ends && record.Running(m) && r.now.Sub(m.GetStatus().GetSince().AsTime()) >= time.Second {
		c.Result, next.Run.Desired = &argonv1.TaskResult{Description: "exit status 0", Time: timestamppb.New(r.now)}, argonv1.DesiredState_DESIRED_STATE_STOPPED
		if c.GetNumber() == r.badTask {
			c.Result.Code = 1
		}
		state = argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	next.Status = &catalogv1.MachineStatus{State: state, ServerId: on, Epoch: m.GetAssignment().GetEpoch(), Reason: reason, Since: m.GetStatus().GetSince()}
	next.Status.Unhealthy = r.unhealthy != "" && slices.Contains(m.GetSpec().GetContainer().GetCommand(), r.unhealthy)
	if slices.Contains(m.GetSpec().GetContainer().GetCommand(), r.crashing) {
		next.Status.Crashes = 2
	}
	next.Status.PreparedImage = r.prepared
	if proto.Equal(next, m) {
		return nil
	}
	next.Status.Since = timestamppb.New(r.now.Add(r.clockOffset))
	return next
}

// instances lists the app's instances as NAME@SERVER, healthy ones first.
func (r *appCluster) instances() []string {
	var list []string
	for m := range r.InstancesOf("g") {
		text := m.GetMeta().GetName() + "@" + m.GetAssignment().GetServerId()
		if !record.Healthy(m) {
			text = "~" + text
		}
		list = append(list, text)
	}
	slices.Sort(list)
	return list
}

func (r *appCluster) expect(want ...string) {
	r.Helper()
	if got := r.instances(); !slices.Equal(got, want) {
		r.Fatalf("instances are %v, want %v; app: %v", got, want, r.Apps.Get("g"))
	}
}

func (r *appCluster) set(change func(app *catalogv1.App)) {
	app := proto.CloneOf(r.Apps.Get("g"))
	change(app)
	r.Apps.Put("g", app)
}

func TestApp(t *testing.T) {
	r := newAppCluster(t, webApp(), "a", "b", "c")
	r.advance(time.Second)
	r.expect("web-1@a", "web-2@b", "web-3@c")
	if n := len(r.Images.Get("i").GetCopies()); n != ImageCopies {
		t.Errorf("image record has %d copies; per-server cached copies must not be recorded", n)
	}

	r.set(func(app *catalogv1.App) { app.Spec.Instances = new(uint32(4)) })
	r.advance(time.Second)
	r.expect("web-1@a", "web-2@b", "web-3@c", "web-4@a")

	// The instances of a lost server restart elsewhere.
	r.dead("a")
	r.advance(time.Second)
	r.expect("web-1@b", "web-2@b", "web-3@c", "web-4@c")
	r.alive("a")

	r.set(func(app *catalogv1.App) { app.Spec.Instances = new(uint32(1)) })
	r.advance(time.Second)
	r.expect("web-1@b")

	r.set(func(app *catalogv1.App) { app.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED })
	r.advance(time.Second)
	r.expect("~web-1@")

	r.set(func(app *catalogv1.App) { app.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED })
	r.advance(time.Second)
	if r.expect(); r.Apps.Has("g") {
		t.Error("app still exists")
	}
}

// Label changes propagate to existing instances without disrupting them.
func TestAppLabels(t *testing.T) {
	r := newAppCluster(t, webApp(), "a", "b", "c")
	r.advance(5 * time.Second)
	r.minHealthy = 3
	r.set(func(app *catalogv1.App) { app.Meta.Labels = map[string]string{"role": "web"} })
	r.advance(5 * time.Second)
	for m := range r.InstancesOf("g") {
		if !maps.Equal(m.GetMeta().GetLabels(), map[string]string{"role": "web"}) {
			t.Errorf("%s has labels %v", m.GetMeta().GetName(), m.GetMeta().GetLabels())
		}
	}
	if r.minHealthy < 3 {
		t.Errorf("minimum running instances = %d, want 3", r.minHealthy)
	}
}

// Each server gets one instance, which is bound to that server.
func TestAppEverywhere(t *testing.T) {
	app := webApp()
	app.Spec.Instances, app.Spec.Everywhere = new(uint32(0)), true
	r := newAppCluster(t, app, "a", "b")
	r.advance(time.Second)
	r.expect("web-1@a", "web-2@b")

	r.dead("a")
	r.advance(time.Second)
	if got := r.instances(); !slices.Contains(got, "web-2@b") || len(got) != 2 {
		t.Errorf("instances after losing a server: %v", got)
	}
	r.alive("a")
	r.Servers.Put("d", &argonv1.Server{Meta: meta("d"), Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers}, Capacity: r.Servers.Get("a").GetCapacity()})
	r.alive("d")
	r.advance(time.Second)
	r.expect("web-1@a", "web-2@b", "web-3@d")

	s := proto.CloneOf(r.Servers.Get("b"))
	s.Drain = &argonv1.Drain{Since: timestamppb.New(r.now)}
	r.Servers.Put("b", s)
	r.advance(time.Second)
	r.expect("web-1@a", "web-3@d")
}

// Instances are replaced one at a time. If one does not become healthy, the app is rolled back.
func TestUpdate(t *testing.T) {
	for _, bad := range []string{"", "new"} {
		t.Run(fmt.Sprintf("bad %q", bad), func(t *testing.T) {
			r := newAppCluster(t, webApp(), "a", "b", "c")
			r.advance(5 * time.Second)
			r.Apps.Put("g", updated(r.Apps.Get("g"), "good"))
			r.advance(time.Minute)
			r.bad, r.minHealthy = bad, 3
			r.Apps.Put("g", updated(r.Apps.Get("g"), "new"))
			r.advance(time.Minute)
			r.expect("web-1@a", "web-2@b", "web-3@c")
			if r.minHealthy != 3 {
				t.Errorf("minimum healthy instances = %d, want 3 of 3", r.minHealthy)
			}
			app, want := r.Apps.Get("g"), "new"
			if bad != "" {
				want = "good"
				if last := app.GetHistory()[len(app.GetHistory())-1]; app.GetRevision() != 4 || !strings.Contains(last.GetFailure(), "exit status 1") || !slices.Contains(r.eventReasons, "app-rolled-back") {
					t.Errorf("rollback reason not reported: revision %v, events %v", last, r.eventReasons)
				}
			}
			if app.GetUpdating() {
				t.Error("update did not complete")
			}
			for m := range r.InstancesOf("g") {
				if got := strings.Join(m.GetSpec().GetContainer().GetCommand(), " "); got != want || m.GetInstanceOf().GetRevision() != app.GetRevision() {
					t.Errorf("%s runs %q at revision %d", m.GetMeta().GetName(), got, m.GetInstanceOf().GetRevision())
				}
			}
		})
	}
}

// A change to a secret normally replaces the instances that use it. The exception is a secret that
// is mounted as a file in an app that has a reload signal. That app's instances keep running.
func TestSecrets(t *testing.T) {
	for _, c := range []struct{ signal, variable string }{{"SIGHUP", ""}, {"SIGHUP", "KEY"}, {"", ""}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			app := webApp()
			app.Spec.UpdateOrder = stopFirst
			app.Spec.Template.Container.ReloadSignal = c.signal
			app.Spec.Template.Container.Secrets = []*argonv1.SecretRef{{Name: "key", Variable: c.variable, Version: 1}}
			r := newAppCluster(t, app, "a", "b", "c")
			r.advance(5 * time.Second)
			next := proto.CloneOf(r.Apps.Get("g"))
			next.Spec.Template.Container.Secrets[0].Version = 2
			next.Revision, next.Updating, r.minHealthy = 2, true, 3
			r.Apps.Put("g", next)
			r.advance(time.Minute)
			want := 2
			if c.signal != "" && c.variable == "" {
				want = 3
			}
			if r.minHealthy != want || r.Apps.Get("g").GetUpdating() {
				t.Errorf("minimum healthy instances = %d of 3; still updating: %v", r.minHealthy, r.Apps.Get("g").GetUpdating())
			}
			for m := range r.InstancesOf("g") {
				if m.GetSpec().GetContainer().GetSecrets()[0].GetVersion() != 2 {
					t.Errorf("%s has the old secret version", m.GetMeta().GetName())
				}
			}
		})
	}
}

// Restarting an app restarts its instances one at a time, even though their spec is unchanged.
func TestRestart(t *testing.T) {
	r := newAppCluster(t, webApp(), "a", "b", "c")
	r.advance(5 * time.Second)
	epochs := func() (sum uint64) {
		for m := range r.InstancesOf("g") {
			sum += m.GetAssignment().GetEpoch()
		}
		return sum
	}
	before := epochs()
	r.minHealthy = 3
	r.set(func(app *catalogv1.App) { app.Revision, app.Restart, app.Updating = 2, 2, true })
	r.advance(time.Minute)
	if r.minHealthy != 3 || epochs() != before+3 || r.Apps.Get("g").GetUpdating() {
		t.Errorf("minimum healthy instances = %d; %d of 3 restarted", r.minHealthy, epochs()-before)
	}
}

// Each instance gets and keeps its own volume.
func TestInstanceVolumes(t *testing.T) {
	app := webApp()
	app.Spec.Instances = new(uint32(2))
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data", SizeBytes: gib, Local: true}}
	r := newAppCluster(t, app, "a", "b", "c")
	r.advance(time.Second)
	var homes []string
	for _, name := range []string{"data-1", "data-2"} {
		v := catalog.Named(&r.Volumes, name)
		if v == nil {
			t.Fatalf("volume %s not found; app: %v", name, r.Apps.Get("g"))
		}
		homes = append(homes, driver.Home(v))
		next := proto.CloneOf(v)
		next.Replicas[0].State = inSync
		r.Volumes.Put(v.GetMeta().GetId(), next)
	}
	if homes[0] == homes[1] {
		t.Errorf("both local volumes are on %s", homes[0])
	}
	r.advance(time.Second)
	r.expect("web-1@"+homes[0], "web-2@"+homes[1])

	// A volume that belongs to another workload is not taken over.
	r.machine("m", "a", argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_RUNNING).Spec.VolumeIds = []string{"data-3"}
	r.volume("data-3", 1, "a:in")
	r.Relink()
	r.set(func(app *catalogv1.App) { app.Spec.Instances = new(uint32(3)) })
	r.advance(time.Second)
	if problem := r.Apps.Get("g").GetProblem(); !strings.Contains(problem, "volume data-3 belongs to m") {
		t.Errorf("problem = %q", problem)
	}
}

// The app in this test runs one instance on every server, each with a local volume. While a server
// is absent, its instance number must not be given to a new server, because the absent server holds
// that instance's volume. The absent server gets the number back when it returns.
func TestLocalVolumesEverywhere(t *testing.T) {
	app := webApp()
	app.Spec.Instances, app.Spec.Everywhere = new(uint32(0)), true
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data", SizeBytes: gib, Local: true}}
	r := newAppCluster(t, app, "a", "b")
	r.advance(time.Second)
	for id, v := range maps.Collect(r.Volumes.All()) {
		v = proto.CloneOf(v)
		v.Replicas[0].State = inSync
		r.Volumes.Put(id, v)
	}
	r.advance(time.Second)
	r.expect("web-1@a", "web-2@b")

	b := r.Servers.Get("b")
	away := proto.CloneOf(b)
	away.Drain = &argonv1.Drain{Since: timestamppb.New(r.now)}
	r.Servers.Put("b", away)
	r.advance(time.Second)
	r.expect("web-1@a")
	r.Servers.Put("d", &argonv1.Server{Meta: meta("d"), Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapContainers}, Capacity: b.GetCapacity()})
	r.alive("d")
	r.advance(time.Second)
	if v := catalog.Named(&r.Volumes, "data-3"); driver.Home(v) != "d" {
		t.Errorf("new server's instance has volume %v; instances: %v", v, r.instances())
	}
	r.Servers.Put("b", b)
	r.advance(time.Second)
	if got := r.instances(); !slices.Contains(got, "web-2@b") {
		t.Errorf("instances after b returned: %v", got)
	}
}

// jobApp returns a job whose tasks take one second.
func jobApp(job *argonv1.Job) *catalogv1.App {
	app := webApp()
	app.Meta.Created = timestamppb.New(noon)
	app.Spec.Instances, app.Spec.Job = new(uint32(0)), job
	return app
}

// Tasks run up to the parallelism limit. A failing task is retried and then reported.
func TestJob(t *testing.T) {
	r := newAppCluster(t, jobApp(&argonv1.Job{Tasks: 7, Parallel: 3, Retries: 2}), "a", "b", "c")
	r.badTask = 4
	r.advance(30 * time.Second)
	app := r.Apps.Get("g")
	if app.GetRunEnded() == nil || !slices.Contains(r.eventReasons, "app-failed") {
		t.Fatalf("job did not finish: %v, %v", app, r.instances())
	}
	if r.maxHealthy != 3 {
		t.Errorf("%d tasks ran at once, want 3", r.maxHealthy)
	}
	for m := range r.InstancesOf("g") {
		c, tries, want := m.GetInstanceOf(), uint32(1), appplan.TaskDone
		if c.GetNumber() == r.badTask {
			tries, want = 3, appplan.TaskFailed
		}
		if got := appplan.TaskState(app, m); got != want || c.GetAttempts() != tries || m.GetAssignment().GetServerId() != "" {
			t.Errorf("task %d: state %d after %d attempts, on %q", c.GetNumber(), got, c.GetAttempts(), m.GetAssignment().GetServerId())
		}
	}
}

// A quota covers only as many tasks as may run at once, however the earlier ones have come to run.
func TestJobCountsEveryRunningTask(t *testing.T) {
	for name, other := range map[string]struct {
		number  uint32
		desired argonv1.DesiredState
	}{
		"a later task runs":          {2, argonv1.DesiredState_DESIRED_STATE_RUNNING},
		"a surplus task is stopping": {3, argonv1.DesiredState_DESIRED_STATE_REMOVED},
	} {
		app := jobApp(&argonv1.Job{Tasks: 2, Parallel: 1})
		app.Run = 1
		r := newAppCluster(t, app, "a")
		task := r.machine("t", "a", other.desired, argonv1.MachineState_MACHINE_STATE_RUNNING)
		task.InstanceOf = &argonv1.InstanceOf{AppId: "g", Number: other.number, Run: 1}
		r.Relink()
		for _, a := range Plan(r.State, r.now, r.seen, map[string]bool{}) {
			if len(a.Create) > 0 {
				t.Errorf("%s: %s", name, a.Why)
			}
		}
	}
}

// A task's server may already have begun to delete it, so its removal is final.
func TestJobDoesNotReviveRemovedTask(t *testing.T) {
	for _, desired := range []argonv1.DesiredState{
		argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.DesiredState_DESIRED_STATE_STOPPED,
	} {
		app := jobApp(&argonv1.Job{Tasks: 1})
		app.Desired, app.Run = desired, 1
		f := newFixture("a")
		f.Apps.Put("g", app)
		task := f.machine("t", "", argonv1.DesiredState_DESIRED_STATE_REMOVED, argonv1.MachineState_MACHINE_STATE_STOPPED)
		task.InstanceOf = &argonv1.InstanceOf{AppId: "g", Number: 1, Run: 1}
		f.Relink()
		for _, a := range Plan(f.State, noon, f.watched(noon), map[string]bool{}) {
			for _, r := range a.Put {
				if m, ok := r.(*catalogv1.Machine); ok && !record.ToRemove(m) {
					t.Errorf("job is %v: %s", desired, a.Why)
				}
			}
		}
	}
}

// A cron job starts a new run at each scheduled time in its time zone.
func TestCronJob(t *testing.T) {
	r := newAppCluster(t, jobApp(&argonv1.Job{Tasks: 2, Schedule: "30 14 * * *", TimeZone: "Europe/Berlin"}), "a", "b")
	r.advance(time.Second)
	r.expect()
	r.now = noon.Add(30 * time.Minute) // Berlin is UTC+2 in May
	r.advance(10 * time.Second)
	if app := r.Apps.Get("g"); app.GetRun() != 1 || app.GetRunEnded() == nil {
		t.Fatalf("job did not run: %v", app)
	}
	r.now = noon.Add(24*time.Hour + 30*time.Minute)
	r.advance(10 * time.Second)
	if app := r.Apps.Get("g"); app.GetRun() != 2 || app.GetRunEnded() == nil {
		t.Fatalf("job did not run a second time: %v", app)
	}
	// A cron job can miss a scheduled run while the cluster has no leader. The run is started late
	// only if it is slightly overdue. A run that is a day overdue is skipped.
	r.now = noon.Add(3*24*time.Hour + 2*time.Hour)
	r.advance(time.Second)
	if app := r.Apps.Get("g"); app.GetRun() != 2 || !slices.Contains(r.eventReasons, "app-run-skipped") {
		t.Errorf("long-overdue run was started: %v", app)
	}
}

// The bus volume holds the messages of all apps, so its replicas are placed only on servers with
// the vote role.
func TestBusVolumeAvoidsConfinedServers(t *testing.T) {
	app := webApp()
	app.Spec.Instances, app.Spec.Template.Container.Bus = new(uint32(1)), true
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "bus-web", Path: "/data", SizeBytes: gib}}
	r := newAppCluster(t, app, "a", "b", "c")
	record.SetRole(r.Servers.Get("b"), record.RoleVote, false)
	r.advance(time.Second)
	v := catalog.Named(&r.Volumes, "bus-web")
	if got := record.ReplicaServers(v); len(got) != 2 || slices.Contains(got, "b") {
		t.Fatalf("replicas are on %v, want a and c", got)
	}
	demoted := proto.CloneOf(r.Servers.Get(v.GetReplicas()[0].GetServerId()))
	record.SetRole(demoted, record.RoleVote, false)
	if !record.Misplaced(demoted, v, v.GetReplicas()[0]) {
		t.Error("a replica may stay on a server that has lost the vote role")
	}
}

// A bus's volume outlives the bus, and still holds the messages of all apps.
func TestBusVolumeStaysReserved(t *testing.T) {
	app := webApp()
	app.Spec.Instances = new(uint32(1))
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data", SizeBytes: gib}}
	bus := proto.CloneOf(app)
	bus.Spec.Template.Container.Bus = true
	for name, history := range map[string][]*catalogv1.App{"an app after a bus": {bus, app}, "a bus after an app": {app, bus}} {
		r := newAppCluster(t, proto.CloneOf(history[0]), "a")
		r.advance(time.Second)
		r.Machines.Delete(catalog.Named(&r.Machines, "web-1").GetMeta().GetId())
		r.Apps.Put(app.GetMeta().GetId(), proto.CloneOf(history[1]))
		r.advance(time.Second)
		if problem := r.Apps.Get(app.GetMeta().GetId()).GetProblem(); r.Machines.Len() > 0 || !strings.Contains(problem, "message bus") {
			t.Errorf("%s has %d instances and the problem %q", name, r.Machines.Len(), problem)
		}
	}
}
