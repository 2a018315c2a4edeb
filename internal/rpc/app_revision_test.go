package rpc

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/apps"
)

func specWithCommand(command string) *argonv1.AppSpec {
	return &argonv1.AppSpec{Instances: new(uint32(1)), Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "app", Command: []string{command}}}}
}

func TestRollbackSkipsFailedRevisions(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	for _, failures := range []int{2, apps.KeptRevisions + 2} {
		name := fmt.Sprint("db", failures)
		created, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: name}, Spec: specWithCommand("good")})
		w.must(err)
		for i := range failures {
			_, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{
				Name: name, Fields: client.WholeSpec(), Spec: specWithCommand(fmt.Sprint("bad", i)),
			})
			w.must(err)
			_, err = w.store.Apps.Update(t.Context(), created.GetResource().GetApp().GetMeta().GetId(), func(app *catalogv1.App) error {
				app.UpdatePaused, app.Problem = true, "update paused: exit status 1"
				return nil
			})
			w.must(err)
			w.must(w.view.Sync(t.Context()))
		}
		res, err := call(t, w.apps.RollBackApp, &argonv1.RollBackAppRequest{Name: name})
		w.must(err)
		app := res.GetApp()
		if got := app.GetSpec().GetTemplate().GetContainer().GetCommand()[0]; got != "good" || app.GetStatus().GetProblem() != "" || len(app.GetStatus().GetHistory()) > apps.KeptRevisions {
			t.Errorf("after %d failed updates: command %q, problem %q, %d revisions kept", failures, got, app.GetStatus().GetProblem(), len(app.GetStatus().GetHistory()))
		}
	}
}

func TestPlacementChangeStartsUpdate(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	labels := map[string]string{"disk": "fast"}
	w.changeServer("A", func(s *argonv1.Server) { s.Meta.Labels, s.Zone = labels, "east" })
	spec := specWithCommand("serve")
	_, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "web"}, Spec: spec})
	w.must(err)
	for i, change := range []func(){func() { spec.ServerLabels = labels }, func() { spec.Zone = "east" }} {
		change()
		res, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "web", Fields: client.WholeSpec(), Spec: spec})
		w.must(err)
		if app := res.GetResource().GetApp(); int(app.GetStatus().GetRevision()) != i+2 || !app.GetStatus().GetUpdating() {
			t.Errorf("change %d started no update: %v", i, app)
		}
	}
}

func TestInstanceOnLostServerIsNotCounted(t *testing.T) {
	w := newFixture(t)
	app := &catalogv1.App{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "web"}, Spec: specWithCommand("serve"), Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING}
	w.addRunningMachine("web-1", func(m *catalogv1.Machine) {
		m.Kind, m.InstanceOf = record.KindContainer, &argonv1.InstanceOf{AppId: app.GetMeta().GetId(), Number: 1}
	})
	w.must(w.view.Sync(t.Context()))
	st := w.view.State().Clone()
	if got := apps.View(st, app).GetStatus().GetHealthy(); got != 1 {
		t.Errorf("%d healthy instances, want 1", got)
	}
	st.Leases.Delete("A")
	if got := apps.View(st, app).GetStatus().GetHealthy(); got != 0 {
		t.Errorf("%d healthy instances after the server's lease expired, want 0", got)
	}
}
