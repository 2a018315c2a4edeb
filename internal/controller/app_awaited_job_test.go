package controller

import (
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestUpdateAwaitsChangedJob(t *testing.T) {
	for _, volumes := range [][]*argonv1.AppVolume{nil, {{Name: "data", Path: "/data", SizeBytes: gib}}} {
		app, job := webApp(), jobApp(&argonv1.Job{Tasks: 1})
		app.Spec.Instances, app.Spec.Volumes, job.Meta, job.Spec.Volumes = new(uint32(1)), volumes, meta("migrate"), volumes
		app.Spec.DependsOn = []*argonv1.AppDependency{{App: "migrate", Condition: argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED}}
		r := newAppCluster(t, app, "a", "b")
		expect := func(run uint32, healthy, updated bool) {
			t.Helper()
			r.settle()
			web := catalog.Named(&r.Machines, "web-1")
			if got := r.Apps.Get("migrate").GetRun(); got != run || record.Healthy(web) != healthy || (web.GetSpec().GetContainer().GetUser() == "new") != updated {
				t.Fatalf("volumes %v: got run %d and %v; want run %d, healthy = %v, updated = %v", volumes, got, web, run, healthy, updated)
			}
		}
		r.Apps.Put("migrate", job)
		expect(1, true, false)
		for _, id := range []string{"migrate", "g"} {
			next := proto.CloneOf(r.Apps.Get(id))
			next.Revision, next.Updating, next.Spec.Template.Container.User = next.GetRevision()+1, true, "new"
			r.Apps.Put(id, next)
		}
		r.endlessTasks = true
		expect(2, volumes == nil, false)
		r.endlessTasks = false
		expect(2, true, true)
	}
}

func TestScaleDownDoesNotAwaitJob(t *testing.T) {
	app, job := webApp(), jobApp(&argonv1.Job{Tasks: 1})
	app.Spec.Instances, job.Meta = new(uint32(3)), meta("migrate")
	app.Spec.DependsOn = []*argonv1.AppDependency{{App: "migrate", Condition: argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED}}
	r := newAppCluster(t, app, "a", "b")
	r.Apps.Put("migrate", job)
	r.settle()
	for _, id := range []string{"migrate", "g"} {
		next := proto.CloneOf(r.Apps.Get(id))
		next.Revision, next.Updating, next.Spec.Template.Container.User = next.GetRevision()+1, true, "new"
		next.Spec.Instances = new(min(next.Spec.GetInstances(), 1))
		r.Apps.Put(id, next)
	}
	r.endlessTasks = true
	r.settle()
	if r.Apps.Get("g").GetWaitingFor() == "" {
		t.Error("the update does not wait for the job")
	}
	for name, want := range map[string]bool{"web-1": true, "web-2": false, "web-3": false} {
		if got := record.ToRun(catalog.Named(&r.Machines, name)); got != want {
			t.Errorf("%s runs: %v, want %v", name, got, want)
		}
	}
}
