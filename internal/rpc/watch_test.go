package rpc

import (
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestWatchMachine checks that each state is sent once and that removal ends the stream with an
// error.
func TestWatchMachine(t *testing.T) {
	w := newFixture(t)
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Name: "web"}}
	w.must(w.env.Store.Machines.Create(t.Context(), m))
	watch, err := w.client.Resources.WatchResources(t.Context(), &argonv1.WatchResourcesRequest{Kind: "machine", Name: "web"})
	w.must(err)
	defer watch.Close()
	next := func() argonv1.MachineState {
		if !watch.Receive() {
			t.Fatal(watch.Err())
		}
		return watch.Msg().GetResources()[0].GetMachine().GetStatus().GetState()
	}
	if got := next(); got != argonv1.MachineState_MACHINE_STATE_UNSPECIFIED {
		t.Errorf("first state = %v", got)
	}
	// A change to another machine sends nothing, so the next message is about this machine.
	w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Name: "other"}}))
	m = proto.CloneOf(m)
	m.Status = &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING}
	w.must(w.env.Store.Machines.Put(t.Context(), m))
	if got := next(); got != argonv1.MachineState_MACHINE_STATE_RUNNING {
		t.Errorf("second state = %v", got)
	}
	w.must(w.env.Store.Machines.Delete(t.Context(), m))
	if watch.Receive() {
		t.Errorf("message after removal: %v", watch.Msg())
	}
	wantError(t, watch.Err(), connect.CodeNotFound, `machine "web" does not exist`)
}

func TestWatchVolume(t *testing.T) {
	w := newFixture(t)
	w.must(w.env.Store.Volumes.Create(t.Context(), &catalogv1.Volume{Meta: &argonv1.Meta{Name: "db"}}))
	watch, err := w.client.Resources.WatchResources(t.Context(), &argonv1.WatchResourcesRequest{Kind: "volume", Name: "db"})
	w.must(err)
	defer watch.Close()
	if !watch.Receive() || watch.Msg().GetResources()[0].GetVolume().GetMeta().GetName() != "db" {
		t.Errorf("%v, %v", watch.Msg(), watch.Err())
	}
}
