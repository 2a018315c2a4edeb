package rpc

import (
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestWatchMachine checks that each state is sent once and that removal ends the stream with an
// error.
func TestWatchMachine(t *testing.T) {
	w := newFixture(t)
	m := &argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}}
	w.must(w.env.Store.Machines.Create(t.Context(), m))
	watch, err := w.machines.WatchMachine(t.Context(), &argonv1.WatchMachineRequest{Name: "web"})
	w.must(err)
	defer watch.Close()
	next := func() argonv1.MachineState {
		if !watch.Receive() {
			t.Fatal(watch.Err())
		}
		return watch.Msg().GetMachine().GetMachine().GetStatus().GetState()
	}
	if got := next(); got != argonv1.MachineState_MACHINE_STATE_UNSPECIFIED {
		t.Errorf("first state = %v", got)
	}
	// A change to another machine sends nothing, so the next message is about this machine.
	w.must(w.env.Store.Machines.Create(t.Context(), &argonv1.Machine{Meta: &argonv1.Meta{Name: "other"}}))
	m = proto.CloneOf(m)
	m.Status = &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING}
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
	w.must(w.env.Store.Volumes.Create(t.Context(), &argonv1.Volume{Meta: &argonv1.Meta{Name: "db"}}))
	watch, err := w.volumes.WatchVolume(t.Context(), &argonv1.WatchVolumeRequest{Name: "db"})
	w.must(err)
	defer watch.Close()
	if !watch.Receive() || watch.Msg().GetVolume().GetVolume().GetMeta().GetName() != "db" {
		t.Errorf("%v, %v", watch.Msg(), watch.Err())
	}
}
