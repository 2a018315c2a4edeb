package controller

import (
	"fmt"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// stoppedApp returns a cluster in which a stopped app has all of its instances.
func stoppedApp(t *testing.T, fields string) *appCluster {
	app := webApp()
	app.Spec, app.Desired = specWith(t, fields), argonv1.DesiredState_DESIRED_STATE_STOPPED
	r := newAppCluster(t, app, "a", "b")
	r.settle()
	return r
}

func TestLargeAppIsCreatedInBatches(t *testing.T) {
	r := stoppedApp(t, "")
	r.set(func(app *catalogv1.App) { app.Spec.Instances = new(uint32(maxInstanceUpdates + 1)) })
	for _, want := range []int{maxInstanceUpdates, maxInstanceUpdates + 1} {
		if r.advance(time.Millisecond); r.Machines.Len() != want {
			t.Fatalf("%d instances, want %d", r.Machines.Len(), want)
		}
	}
}

func TestFailingInstancesDoNotStarveOthers(t *testing.T) {
	r := stoppedApp(t, "")
	spec := specWith(t, `volumes {name: "v-{instance}" path: "/v" storage {store: "absent"}}`)
	const last = 3*maxFailedAttempts + 1
	r.set(func(app *catalogv1.App) { app.Spec, spec.Instances = spec, new(uint32(last)) })
	r.volume(fmt.Sprint("v-", last), 1, "a:in")
	r.eventReasons = nil
	r.advance(time.Millisecond)
	r.expect()
	r.advance(2 * time.Second)
	r.expect(fmt.Sprintf("~web-%d@", last))
	if app := r.Apps.Get("g"); !strings.Contains(app.GetProblem(), "create instance 1:") || len(r.eventReasons) != 1 {
		t.Errorf("want one report of the first failure, got the events %v and the app %v", r.eventReasons, app)
	}
}

func TestSurplusInstancesGainNothing(t *testing.T) {
	r := stoppedApp(t, `instances: 1 volumes {name: "v" path: "/v" size_bytes: 16777216} depends_on {app: "absent"}`)
	r.set(func(app *catalogv1.App) {
		app.Desired, app.Spec.Instances, app.Spec.Volumes[0].SizeBytes = run, new(uint32(0)), 1<<30
	})
	r.settle()
	if v := catalog.Named(&r.Volumes, "v"); v.GetDesiredSizeBytes() > v.GetSizeBytes() {
		t.Errorf("the volume of a surplus instance grows: %v", v)
	}
	r.expect()
}

func TestOutdatedInstanceDoesNotStart(t *testing.T) {
	for _, former := range []string{`container {capabilities: "SYS_PTRACE"}`, "cpus: 2"} {
		r := stoppedApp(t, "instances: 1 template {"+former+"}")
		r.update(specWith(t, `instances: 1 volumes {name: "v" path: "/v" storage {store: "absent"}}`), "blocked")
		r.set(func(app *catalogv1.App) { app.Desired = run })
		if r.settle(); record.ToRun(catalog.Named(&r.Machines, "web-1")) {
			t.Errorf("the instance has started with its former %s", former)
		}
		r.update(specWith(t, "instances: 1"), "good")
		r.settle()
		r.expectRunning("good", 1)
	}
}

func TestDrainKeepsTheVolumesOfAnAppOnEveryServer(t *testing.T) {
	r := stoppedApp(t, `everywhere: true volumes {name: "v-{instance}" path: "/v"}`)
	for evacuate, want := range map[bool]bool{false: true, true: false} {
		r.Servers.Get("b").Drain = &argonv1.Drain{Evacuate: evacuate}
		if got := appplan.Reserves(r.State, r.Apps.Get("g"), "v-2"); got != want {
			t.Errorf("evacuate = %v: the volume is reserved: %v", evacuate, got)
		}
	}
}
