package rpc

import (
	"fmt"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apps"
)

func specWithCommand(command string) *argonv1.AppSpec {
	return &argonv1.AppSpec{Instances: 1, Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "app", Command: []string{command}}}}
}

func TestRollbackSkipsFailedRevisions(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	for _, failures := range []int{2, apps.KeptRevisions + 2} {
		name := fmt.Sprint("db", failures)
		created, err := call(t, w.apps.CreateApp, &argonv1.CreateAppRequest{Name: name, Spec: specWithCommand("good")})
		w.must(err)
		for i := range failures {
			_, err := call(t, w.apps.SetApp, &argonv1.SetAppRequest{Name: name, Spec: specWithCommand(fmt.Sprint("bad", i))})
			w.must(err)
			_, err = w.store.Apps.Update(t.Context(), created.GetApp().GetApp().GetMeta().GetId(), func(app *argonv1.App) error {
				app.UpdatePaused, app.Problem = true, "update paused: exit status 1"
				return nil
			})
			w.must(err)
			w.must(w.view.Sync(t.Context()))
		}
		res, err := call(t, w.apps.RollBackApp, &argonv1.RollBackAppRequest{Name: name})
		w.must(err)
		app := res.GetApp().GetApp()
		if got := app.GetSpec().GetTemplate().GetContainer().GetCommand()[0]; got != "good" || app.GetProblem() != "" || len(app.GetHistory()) > apps.KeptRevisions {
			t.Errorf("after %d failed updates: command %q, problem %q, %d revisions kept", failures, got, app.GetProblem(), len(app.GetHistory()))
		}
	}
}

func TestPlacementChangeStartsUpdate(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	labels := map[string]string{"disk": "fast"}
	w.changeServer("A", func(s *argonv1.Server) { s.Meta.Labels, s.Zone = labels, "east" })
	spec := specWithCommand("serve")
	_, err := call(t, w.apps.CreateApp, &argonv1.CreateAppRequest{Name: "web", Spec: spec})
	w.must(err)
	for i, change := range []func(){func() { spec.ServerLabels = labels }, func() { spec.Zone = "east" }} {
		change()
		res, err := call(t, w.apps.SetApp, &argonv1.SetAppRequest{Name: "web", Spec: spec})
		w.must(err)
		if app := res.GetApp().GetApp(); int(app.GetRevision()) != i+2 || !app.GetUpdating() {
			t.Errorf("change %d started no update: %v", i, app)
		}
	}
}

func TestInstanceOnLostServerIsNotCounted(t *testing.T) {
	w := newFixture(t)
	app := &argonv1.App{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "web"}, Spec: specWithCommand("serve"), Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING}
	w.addRunningMachine("web-1", func(m *argonv1.Machine) {
		m.Kind, m.InstanceOf = record.KindContainer, &argonv1.InstanceOf{AppId: app.GetMeta().GetId(), Number: 1}
	})
	w.must(w.view.Sync(t.Context()))
	st := w.view.State().Clone()
	if got := apps.AppView(st, app).GetHealthy(); got != 1 {
		t.Errorf("%d healthy instances, want 1", got)
	}
	st.Leases.Delete("A")
	if got := apps.AppView(st, app).GetHealthy(); got != 0 {
		t.Errorf("%d healthy instances after the server's lease expired, want 0", got)
	}
}
