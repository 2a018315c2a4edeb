package rpc

import (
	"context"
	"log/slog"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource"
)

// loggingInstances fakes instances that log the name of their server.
type loggingInstances struct {
	resource.Instances
	at string
}

func (c loggingInstances) ReadLog(ctx context.Context, _ string, q logfile.Query, send func(container.Line) error) error {
	if err := send(container.Line{Stream: container.Stdout, Text: "on " + c.at}); err != nil || !q.Follow {
		return err
	}
	<-ctx.Done()
	return nil
}

// Following an app's log continues when an instance moves to another server, includes instances
// created later, and ends when the app is removed.
func TestFollowInstanceLogs(t *testing.T) {
	w := newFixture(t)
	there := *w.env
	there.ServerID, there.Instances = "B", loggingInstances{at: "b"}
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(ForSocket(New(b.local, slog.New(slog.DiscardHandler)).Handler()))
	w.env.Instances = loggingInstances{at: "a"}
	w.setPeers(onePeer{"B", b.listener})
	app := &catalogv1.App{Meta: &argonv1.Meta{Id: "G", Name: "web"}, Spec: &argonv1.AppSpec{Instances: new(uint32(1))}}
	w.must(w.store.Apps.Create(t.Context(), app))
	instanceOn := func(id, server string, number uint32) *catalogv1.Machine {
		return &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: "web-" + id}, Kind: record.KindContainer, Spec: &argonv1.MachineSpec{},
			InstanceOf: &argonv1.InstanceOf{AppId: "G", App: "web", Number: number}, Assignment: &catalogv1.Assignment{ServerId: server, Epoch: 1},
		}
	}
	w.must(w.store.Machines.Create(t.Context(), instanceOn("1", "A", 1)))
	stream, err := w.apps.ReadAppLog(t.Context(), &argonv1.ReadAppLogRequest{Name: "web", Follow: true})
	w.must(err)
	defer stream.Close()
	expectLine := func(number uint32, want string) {
		t.Helper()
		if !stream.Receive() || stream.Msg().GetInstance() != number || string(stream.Msg().GetLine()) != want {
			t.Fatalf("received %v, %v; want %q from instance %d", stream.Msg(), stream.Err(), want, number)
		}
	}
	expectLine(1, "on a")
	_, err = w.store.Machines.Update(t.Context(), "1", func(m *catalogv1.Machine) error {
		m.Assignment.ServerId, m.Assignment.Epoch = "B", 2
		return nil
	})
	w.must(err)
	expectLine(1, "on b")
	w.must(w.store.Machines.Create(t.Context(), instanceOn("2", "A", 2)))
	expectLine(2, "on a")
	for m := range w.view.State().Machines.Values() {
		w.must(w.store.Machines.Delete(t.Context(), m))
	}
	_, err = w.store.Apps.Update(t.Context(), "G", func(app *catalogv1.App) error {
		app.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
		return nil
	})
	w.must(err)
	w.must(w.view.Sync(t.Context()))
	w.must(w.store.Apps.Delete(t.Context(), w.view.State().Apps.Get("G")))
	if stream.Receive() || stream.Err() != nil {
		t.Errorf("stream did not end cleanly: %v, %v", stream.Msg(), stream.Err())
	}
}
