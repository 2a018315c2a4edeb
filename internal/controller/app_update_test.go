package controller

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// settle runs the planner, marks new replicas as in sync, and waits for the instances to start.
func (r *appCluster) settle() {
	r.advance(time.Second)
	for id, v := range maps.Collect(r.Volumes.All()) {
		v = proto.CloneOf(v)
		for _, replica := range v.GetReplicas() {
			replica.State = inSync
		}
		r.Volumes.Put(id, v)
	}
	r.advance(10 * time.Second)
}

func TestFailedUpdate(t *testing.T) {
	const (
		rollback = argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_ROLLBACK
		pause    = argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_PAUSE
	)
	for _, tt := range []struct {
		name     string
		volume   bool
		deadline time.Duration
		action   argonv1.OnUpdateFailure
		exits    bool
		want     string // the event after 150 s; empty: none
	}{
		{name: "no volume", want: "app-rolled-back"},
		{name: "no volume, longer deadline", deadline: 10 * time.Minute},
		{name: "no volume, asked to pause", action: pause, want: "app-update-paused"},
		{name: "volume", volume: true, want: "app-update-paused"},
		{name: "volume, instance exits", volume: true, exits: true, want: "app-update-paused"},
		{name: "volume, asked to roll back", volume: true, action: rollback, want: "app-rolled-back"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			app := webApp()
			if tt.volume {
				app.Spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data", SizeBytes: gib}}
			}
			r := newAppCluster(t, app, "a", "b", "c")
			r.settle()
			app = updated(r.Apps.Get("g"), "new")
			app.Spec.UpdateDeadline, app.Spec.OnUpdateFailure = durationpb.New(tt.deadline), tt.action
			r.Apps.Put("g", app)
			if r.unhealthy, r.eventReasons = "new", nil; tt.exits {
				r.bad = "new"
			}
			r.advance(150 * time.Second)
			events := slices.DeleteFunc(r.eventReasons, func(e string) bool { return e != "app-rolled-back" && e != "app-update-paused" })
			app = r.Apps.Get("g")
			if got := strings.Join(events, " "); got != tt.want || app.GetUpdatePaused() != (tt.want == "app-update-paused") {
				t.Fatalf("events %q, want %q; app: %v", got, tt.want, app)
			}
			want := 1
			if tt.want == "app-rolled-back" {
				want = 0
			}
			r.expectRunning("new", want)

			// An update that was not rolled back completes once the instance is healthy.
			r.unhealthy, r.bad = "", ""
			r.advance(time.Minute)
			r.expectRunning("new", 3*want)
			if app := r.Apps.Get("g"); app.GetUpdating() || app.GetUpdatePaused() || app.GetProblem() != "" {
				t.Errorf("update did not complete: %v", app)
			}
		})
	}
}

// expectRunning checks how many instances have the given command.
func (r *appCluster) expectRunning(command string, want int) {
	r.Helper()
	got := 0
	for m := range r.InstancesOf("g") {
		if slices.Contains(m.GetSpec().GetContainer().GetCommand(), command) {
			got++
		}
	}
	if got != want {
		r.Errorf("%d instances run %q, want %d", got, command, want)
	}
}

func TestUpdateAddsVolumes(t *testing.T) {
	for name, tt := range map[string]struct {
		job   *argonv1.Job
		local bool
	}{"replicated": {}, "local": {local: true}, "job": {job: &argonv1.Job{Tasks: 1}}} {
		t.Run(name, func(t *testing.T) {
			app := webApp()
			if app.Spec.Instances = new(uint32(1)); tt.job != nil {
				app = jobApp(tt.job)
			}
			app.Spec.Volumes = []*argonv1.AppVolume{{Name: "first", Path: "/first", SizeBytes: gib, Local: tt.local}}
			r := newAppCluster(t, app, "a", "b", "c")
			r.settle()
			app = updated(r.Apps.Get("g"), "new")
			app.Spec.Volumes = append(app.Spec.Volumes, &argonv1.AppVolume{Name: "second", Path: "/second", SizeBytes: gib, Local: tt.local})
			if tt.job != nil {
				app.Run, app.RunEnded = app.GetRun()+1, nil
			}
			r.Apps.Put("g", app)
			r.settle()
			first, second, m := catalog.Named(&r.Volumes, "first"), catalog.Named(&r.Volumes, "second"), catalog.Named(&r.Machines, "web-1")
			if app := r.Apps.Get("g"); second == nil || !uses(m, first) || !uses(m, second) || app.GetUpdating() || app.GetProblem() != "" {
				t.Fatalf("app: %v\ninstance: %v", app, m)
			}
			if driver.Home(first) != driver.Home(second) {
				t.Errorf("local volumes of one instance are on %s and %s", driver.Home(first), driver.Home(second))
			}
		})
	}
}

func TestAppVolumesGrow(t *testing.T) {
	app := webApp()
	app.Spec.Volumes = []*argonv1.AppVolume{{Name: "data-{instance}", Path: "/data", SizeBytes: gib}}
	r := newAppCluster(t, app, "a", "b", "c")
	r.settle()
	r.minHealthy = 3
	for _, size := range []uint64{2 * gib, gib} { // a smaller size, as after a rollback, changes nothing
		r.set(func(app *catalogv1.App) { app.Spec.Volumes[0].SizeBytes = size })
		r.advance(time.Second)
		for v := range r.Volumes.Values() {
			if v.GetDesiredSizeBytes() != 2*gib {
				t.Errorf("size %d: volume %s has a desired size of %d bytes", size, v.GetMeta().GetName(), v.GetDesiredSizeBytes())
			}
		}
	}
	if r.Volumes.Len() != 3 || r.minHealthy != 3 {
		t.Errorf("%d volumes, and at least %d instances ran; want 3 and 3", r.Volumes.Len(), r.minHealthy)
	}
}

func TestRollbackRespectsQuota(t *testing.T) {
	r := newAppCluster(t, webApp(), "a", "b", "c")
	r.Projects.Put("p", &catalogv1.Project{
		Meta: &argonv1.Meta{Id: "p", Name: "default"},
		Spec: &argonv1.ProjectSpec{Quota: &argonv1.Quota{MemoryBytes: proto.Uint64(256 << 20)}},
	})
	r.settle()
	app := updated(r.Apps.Get("g"), "new")
	app.Spec.Instances, app.Spec.Template.MemoryBytes = new(uint32(8)), 4<<20
	r.Apps.Put("g", app)
	r.unhealthy = "new"
	r.advance(150 * time.Second)
	if app = r.Apps.Get("g"); !strings.Contains(app.GetProblem(), "cannot roll back: project default: memory quota") {
		t.Errorf("the update is not paused: %v", app)
	}
}

// The app's project may have no grant for that address in the new template's network.
func TestInstanceDropsTheMACOfAnEarlierTemplate(t *testing.T) {
	app, st := webApp(), catalog.NewState()
	st.Networks.Put("default", overlay("default"))
	app.Spec.Template.Networks = []*argonv1.NetworkInterface{{NetworkId: "default"}}
	for mac, kept := range map[string]bool{"52:54:00:00:00:01": true, "3c:ec:ef:00:00:01": false} {
		m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "i"}, InstanceOf: &argonv1.InstanceOf{}}
		m.Spec = &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{NetworkId: "other", Mac: mac}}}
		err := appplan.ApplySpec(st, app, m)
		if got := m.GetSpec().GetNetworks()[0].GetMac(); err != nil || (got == mac) != kept {
			t.Errorf("%s became %s: %v", mac, got, err)
		}
	}
}

func TestInstanceDoesNotTakeAnotherWorkloadsPort(t *testing.T) {
	app := webApp()
	app.Spec.Template.Ports = []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}}
	st := catalog.NewState()
	st.Machines.Put("m", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "m", Project: "lab"}, Spec: app.GetSpec().GetTemplate()})
	if appplan.ApplySpec(st, app, &catalogv1.Machine{Meta: &argonv1.Meta{Id: "i"}, InstanceOf: &argonv1.InstanceOf{}}) == nil {
		t.Error("two workloads publish one port")
	}
}
