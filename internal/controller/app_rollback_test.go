package controller

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// specWith returns the spec of webApp without instances, merged with fields in the protobuf text format.
func specWith(t *testing.T, fields string) *argonv1.AppSpec {
	t.Helper()
	s, more := webApp().GetSpec(), &argonv1.AppSpec{}
	if err := prototext.Unmarshal([]byte(fields), more); err != nil {
		t.Fatal(err)
	}
	s.Instances = new(uint32(0))
	proto.Merge(s, more)
	return s
}

// update starts an update to a spec with the given command.
func (r *appCluster) update(s *argonv1.AppSpec, command string) {
	app := updated(r.Apps.Get("g"), command)
	app.Spec, s.Template.Container.Command = s, []string{command}
	r.Apps.Put("g", app)
}

func TestRollbackIsValidatedAndAdmitted(t *testing.T) {
	container := func(fields string) string { return "template {container {" + fields + "}}" }
	const zero, null = `devices {host_path: "/dev/zero"}`, `devices {host_path: "/dev/null"}`
	const ptrace = `capabilities: "SYS_PTRACE"`
	for name, tt := range map[string]struct{ previous, current, refusal string }{
		"unprivileged":           {},
		"minimum available":      {previous: "instances: 3 min_available: 2"},
		"kept capability":        {container(ptrace), container(ptrace), ""},
		"kept device":            {container(zero), container(zero), ""},
		"withdrawn capability":   {container(ptrace), "", "SYS_PTRACE"},
		"withdrawn device":       {container(zero), "", "cluster admin"},
		"replaced device":        {container(zero), container(null), "cluster admin"},
		"capability with device": {container(zero + ptrace), container(zero), "SYS_PTRACE"},
		"low port":               {"template {ports {cluster_port: 80 guest_port: 80}}", "", "port 80"},
		"taken port":             {previous: "template {ports {cluster_port: 8080 guest_port: 80}}"},
		"withdrawn network":      {`template {networks {network_id: "lan"}}`, "", "lan"},
		"removed secret":         {container(`secrets {name: "key"}`), "", "key"},
		"removed share":          {`template {shares {name: "files" path: "/f"}}`, "", "files"},
		"removed volume":         {`volumes {name: "v-{instance}" path: "/v"}`, "", "no longer exists"},
		"one volume for two":     {`volumes {name: "v" path: "/v"}`, "", "cannot be shared"},
	} {
		t.Run(name, func(t *testing.T) {
			app := webApp()
			app.Spec = specWith(t, tt.previous)
			r := newAppCluster(t, app, "a", "b")
			r.Projects.Put("lab", &catalogv1.Project{Meta: meta("lab")})
			app.Meta.Project, r.Images.Get("i").Meta.Project, r.Networks.Get("default").Meta.Project = "lab", "lab", "lab"
			r.Networks.Put("lan", overlay("lan"))
			r.machine("m", "a", run, running).Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 8080}}
			r.Relink()
			r.bad = "bad"
			r.update(specWith(t, "instances: 2 on_update_failure: ON_UPDATE_FAILURE_ROLLBACK "+tt.current), r.bad)
			r.settle()
			app = r.Apps.Get("g")
			_, refusal, _ := strings.Cut(app.GetProblem(), "cannot roll back: ")
			if app.GetFailedUpdate().GetRolledBack() != (tt.refusal == "") || !strings.Contains(refusal, tt.refusal) {
				t.Errorf("want refusal %q, got app %v", tt.refusal, app)
			}
			if err := apps.Validate(r.State, app); err != nil {
				t.Errorf("the stored app is invalid: %v", err)
			}
		})
	}
}

func TestRollbackRestoresSecretVersion(t *testing.T) {
	for previous, want := range map[uint32]uint32{1: 3, 2: 2} {
		app := webApp()
		app.Spec.Template.Container.Secrets = []*argonv1.SecretRef{{Name: "key", Version: previous}}
		r := newAppCluster(t, updated(app, "bad"), "a")
		values := []*argonv1.SecretValue{{Version: 2}, {Version: 3}}
		r.Secrets.Put("key", &catalogv1.Secret{Meta: meta("key"), Values: values})
		r.bad = "bad"
		r.settle()
		r.expectRunning("bad", 0)
		if got := r.Apps.Get("g").GetSpec().GetTemplate().GetContainer().GetSecrets()[0].GetVersion(); got != want {
			t.Errorf("the rollback to version %d uses version %d, want %d", previous, got, want)
		}
	}
}

func TestSlotsOfInvalidApp(t *testing.T) {
	app := webApp()
	app.Spec = specWith(t, `instances: 1 volumes {name: "v" path: "/v" local: true}`)
	r := newAppCluster(t, app, "a", "b")
	r.settle()
	for everywhere, want := range map[bool]int{true: 2, false: appplan.MaxInstances} {
		app.Spec.Everywhere, app.Spec.Instances = everywhere, new(uint32(math.MaxUint32))
		if got := len(appplan.Slots(r.State, app)); got != want {
			t.Errorf("everywhere = %v: %d slots, want %d", everywhere, got, want)
		}
	}
}

// The last instance of an update crashes after it has run for two seconds.
func TestUpdateOfAnyShapeFails(t *testing.T) {
	for name, tt := range map[string]struct {
		from, to string
		offset   time.Duration
	}{
		"singleton":       {from: "instances: 1 singleton: true"},
		"start-first":     {from: "instances: 2"},
		"stop-first":      {from: "instances: 2 update_order: UPDATE_ORDER_STOP_FIRST"},
		"everywhere":      {from: "everywhere: true"},
		"from zero":       {to: "instances: 2"},
		"scale up":        {from: "instances: 1", to: "instances: 3"},
		"scale down":      {from: "instances: 3", to: "instances: 1"},
		"to everywhere":   {from: "instances: 1", to: "everywhere: true"},
		"from everywhere": {from: "everywhere: true", to: "instances: 1"},
		"from a job":      {from: "job {tasks: 1}", to: "instances: 1"},
		"slow clock":      {from: "instances: 2", offset: -time.Hour},
		"fast clock":      {from: "instances: 2", offset: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			app := webApp()
			app.Spec = specWith(t, tt.from)
			r := newAppCluster(t, app, "a", "b")
			r.clockOffset = tt.offset
			r.settle()
			r.update(specWith(t, cmp.Or(tt.to, tt.from)), "new")
			outdated := func(s appplan.Slot) bool {
				return catalog.Named(&r.Machines, appplan.Name(app, s.Number)).GetInstanceOf().GetRevision() != 2
			}
			for end := r.now.Add(time.Minute); slices.ContainsFunc(appplan.Slots(r.State, r.Apps.Get("g")), outdated); {
				if r.advance(100 * time.Millisecond); r.now.After(end) {
					t.Fatalf("the update is stuck: %v", r.instances())
				}
			}
			r.advance(2 * time.Second)
			r.bad = "new"
			r.advance(30 * time.Second)
			if app = r.Apps.Get("g"); app.GetFailedUpdate().GetRevision() != 2 || app.GetFailedUpdate().GetServerId() == "" {
				t.Errorf("the failure is not recorded: %v", app)
			}
		})
	}
}

func TestUpdateFailsIfInstanceCannotBePlaced(t *testing.T) {
	r := newAppCluster(t, updated(webApp(), "new"), "a")
	r.set(func(app *catalogv1.App) { app.Spec.Template.MemoryBytes = 12 * gib })
	r.advance(150 * time.Second)
	r.expectRunning("new", 0)
	r.expect("web-1@a", "web-2@a", "web-3@a")
}

func TestRollbackRestoresOnlyLastHealthyRevision(t *testing.T) {
	r := newAppCluster(t, updated(webApp(), "good"), "a")
	r.set(func(app *catalogv1.App) { app.Spec.UpdateOrder = stopFirst })
	r.settle()
	r.Apps.Put("g", updated(updated(r.Apps.Get("g"), "superseded"), "bad"))
	r.bad = "bad"
	r.advance(2 * time.Second)
	r.bad = "good"
	r.advance(time.Minute)
	r.expectRunning("good", 3)
	if app := r.Apps.Get("g"); !app.GetUpdatePaused() || app.GetFailedUpdate().GetRevision() != 4 {
		t.Errorf("the failed rollback is not paused: %v", app)
	}
}

func TestFailedRestartPausesUntilHealthy(t *testing.T) {
	r := newAppCluster(t, updated(webApp(), "serve"), "a")
	r.settle()
	r.set(func(app *catalogv1.App) { app.Revision, app.Restart, app.Updating = 3, 3, true })
	for _, step := range []struct {
		bad      string
		duration time.Duration
		paused   bool
	}{{"serve", 5 * time.Second, true}, {"", 2 * time.Second, true}, {"", time.Minute, false}} {
		r.bad = step.bad
		r.advance(step.duration)
		if app := r.Apps.Get("g"); app.GetUpdatePaused() != step.paused || (app.GetFailedUpdate() != nil) != step.paused {
			t.Fatalf("%+v: got %v", step, app)
		}
	}
}

func TestUpdateWithoutRestartIgnoresBudget(t *testing.T) {
	r := newAppCluster(t, updated(webApp(), "serve"), "a")
	r.settle()
	r.update(specWith(t, "instances: 3 template {priority: PRIORITY_LOW}"), "serve")
	r.advance(100 * time.Millisecond)
	for m := range r.InstancesOf("g") {
		if m.GetSpec().GetPriority() != argonv1.Priority_PRIORITY_LOW {
			t.Errorf("%s was not updated in the first pass", m.GetMeta().GetName())
		}
	}
}

func TestServiceBecomesJob(t *testing.T) {
	r := newAppCluster(t, webApp(), "a")
	r.settle()
	r.update(specWith(t, "job {tasks: 1}"), "once")
	if r.settle(); r.Apps.Get("g").GetRunEnded() == nil {
		t.Errorf("the job did not run: %v", r.instances())
	}
}

func TestInstanceDoesNotTakeReservedVolume(t *testing.T) {
	app, owner := webApp(), webApp()
	app.Spec = specWith(t, `instances: 2 volumes {name: "v-{instance}" path: "/v"}`)
	owner.Meta, owner.Spec = meta("db"), specWith(t, `volumes {name: "v-2" path: "/v"}`)
	r := newAppCluster(t, app, "a", "b")
	r.Apps.Put("db", owner)
	r.volume("v-2", 1, "a:in")
	if r.settle(); !strings.Contains(r.Apps.Get("g").GetProblem(), "belongs to app db") {
		t.Errorf("the conflict is not reported; instances: %v", r.instances())
	}
}

func TestRollbackRestoresPort(t *testing.T) {
	for _, restricted := range []bool{false, true} {
		app := webApp()
		app.Spec, app.Restricted = specWith(t, "template {ports {cluster_port: 8080 guest_port: 80}}"), restricted
		r := newAppCluster(t, app, "a")
		r.bad = "bad"
		r.update(specWith(t, "instances: 1"), r.bad)
		r.settle()
		if app = r.Apps.Get("g"); !app.GetFailedUpdate().GetRolledBack() || len(app.GetRequiredGrants()) > 0 ||
			app.GetRestricted() != restricted {
			t.Errorf("restricted = %v: got %v", restricted, app)
		}
	}
}

func TestRollbackAfterPortSwapKeepsNewPort(t *testing.T) {
	app := webApp()
	app.Spec = specWith(t, "template {ports {cluster_port: 8080 guest_port: 80}}")
	r := newAppCluster(t, app, "a")
	r.machine("m", "a", run, running).Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 8080}}
	r.Relink()
	r.bad = "bad"
	r.update(specWith(t, "instances: 1 template {ports {cluster_port: 8081 guest_port: 80}}"), r.bad)
	r.settle()
	m := catalog.Named(&r.Machines, "web-1")
	if ports := m.GetSpec().GetPorts(); !record.Healthy(m) || len(ports) != 1 || ports[0].GetClusterPort() != 8081 {
		t.Errorf("got the instance %v of the app %v", m, r.Apps.Get("g"))
	}
}

func TestNoRollbackToFirstRevisionThatNeverRan(t *testing.T) {
	for first, rollsBack := range map[string]bool{"good": true, "bad": false, "crashing": false} {
		app := webApp()
		app.Spec.Template.Container.Command = []string{first}
		r := newAppCluster(t, app, "a")
		r.bad, r.crashing = "bad", "crashing"
		r.settle()
		r.set(func(app *catalogv1.App) {
			apps.NewRevision(r.State, app, proto.CloneOf(app.GetSpec()), nil)
			app.Spec.Template.Container.Command = []string{"bad", "again"}
		})
		r.settle()
		if app = r.Apps.Get("g"); app.GetFailedUpdate().GetRolledBack() != rollsBack || app.GetUpdatePaused() == rollsBack {
			t.Errorf("after a %s first revision: got %v", first, app)
		}
	}
}

func TestCrashLoopPausesUpdate(t *testing.T) {
	const spec = "instances: 3 update_order: UPDATE_ORDER_STOP_FIRST on_update_failure: ON_UPDATE_FAILURE_PAUSE "
	r := newAppCluster(t, webApp(), "a")
	r.settle()
	r.update(specWith(t, spec), "new")
	for _, r.crashing = range []string{"new", ""} {
		r.advance(time.Minute)
		if app := r.Apps.Get("g"); app.GetUpdatePaused() != (r.crashing != "") {
			t.Fatalf("crashing = %q: got %v", r.crashing, app)
		}
	}

	// Earlier crashes are reported, but do not fail an update that restarts nothing.
	r.crashing = "new"
	r.settle()
	r.update(specWith(t, spec+"template {priority: PRIORITY_LOW}"), "new")
	r.settle()
	app := apps.View(r.State, r.Apps.Get("g"))
	if app.GetStatus().GetUpdating() || !strings.Contains(app.GetStatus().GetProblem(), "crash loop") {
		t.Errorf("want a complete update and a crash loop, got %v", app)
	}
}

func TestVolumeMountedTwice(t *testing.T) {
	app := webApp()
	app.Spec = specWith(t, `instances: 1 volumes [{name: "v" path: "/a"}, {name: "v" path: "/b"},
		{name: "w" path: "/c"}]`)
	r := newAppCluster(t, app, "a", "b")
	r.settle()
	m := catalog.Named(&r.Machines, "web-1")
	want := specWith(t, `template {container {mounts [{path: "/a"}, {path: "/c"}, {path: "/b" volume_index: 0}]}}`)
	if !proto.Equal(m.GetSpec().GetContainer(), want.GetTemplate().GetContainer()) ||
		len(m.GetSpec().GetVolumeIds()) != 2 || appplan.LacksVolumes(m) {
		t.Errorf("got instance %v", m)
	}
	for size, valid := range map[uint64]bool{0: true, gib: false} {
		app.Spec.Volumes[1].SizeBytes = size
		if err := apps.Validate(r.State, app); (err == nil) != valid {
			t.Errorf("second mount with size %d: %v", size, err)
		}
	}
}
