package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestUpdateMovesInstancesToMatchingServers(t *testing.T) {
	fast := map[string]string{"disk": "fast"}
	for name, tt := range map[string]struct {
		labels      map[string]string
		zone        string
		wantProblem string
	}{
		"label":              {labels: fast},
		"zone":               {zone: "east"},
		"no matching server": {zone: "west", wantProblem: "cannot move"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newAppCluster(t, webApp(), "a", "b", "c")
			r.Servers.Get("a").Meta.Labels, r.Servers.Get("a").Zone = fast, "east"
			r.settle()
			r.expect("web-1@a", "web-2@b", "web-3@c")
			epoch := catalog.Named(&r.Machines, "web-1").GetAssignment().GetEpoch()
			r.set(func(app *catalogv1.App) {
				app.History = []*argonv1.AppRevision{{Revision: 1, Spec: proto.CloneOf(app.GetSpec())}}
				app.Spec.ServerLabels, app.Spec.Zone, app.Revision, app.Updating = tt.labels, tt.zone, 2, true
			})
			r.minHealthy = 3
			r.advance(time.Minute)

			app := r.Apps.Get("g")
			if stuck := tt.wantProblem != ""; app.GetUpdating() != stuck || !strings.Contains(app.GetProblem(), tt.wantProblem) {
				t.Errorf("app: %v", app)
			} else if stuck {
				r.expect("web-1@a", "web-2@b", "web-3@c")
			} else {
				r.expect("web-1@a", "web-2@a", "web-3@a")
			}
			if catalog.Named(&r.Machines, "web-1").GetAssignment().GetEpoch() != epoch {
				t.Error("instance was restarted without moving")
			}
			if r.minHealthy < 2 {
				t.Errorf("only %d instances ran at one time", r.minHealthy)
			}
		})
	}
}

// TestServerMount follows a mount on a server without the compute role, until the server is removed.
func TestServerMount(t *testing.T) {
	app := webApp()
	app.Spec.Instances, app.Spec.Everywhere = new(uint32(0)), true
	app.Spec.Template.Container = &argonv1.Container{ServerMount: &argonv1.ServerMount{ServerId: "b", Path: "/srv"}}
	r := newAppCluster(t, app, "a", "b")
	r.Servers.Get("b").Roles = []argonv1.Role{record.RoleStore}
	r.advance(10 * time.Second)
	r.expect("web-1@b")
	if slices.Contains(r.eventReasons, "machine-not-moved") {
		t.Error("the controller tried to move the mount")
	}
	r.drain("b", &argonv1.Drain{})
	r.advance(10 * time.Second)
	r.expect()
	r.dead("b").Servers.Delete("b")
	if r.advance(time.Second); r.Apps.Has("g") {
		t.Error("the mount has outlived its server")
	}
}
