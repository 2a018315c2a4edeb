package controller

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	run    = argonv1.DesiredState_DESIRED_STATE_RUNNING
	stop   = argonv1.DesiredState_DESIRED_STATE_STOPPED
	remove = argonv1.DesiredState_DESIRED_STATE_REMOVED

	pending  = argonv1.MachineState_MACHINE_STATE_PENDING
	starting = argonv1.MachineState_MACHINE_STATE_STARTING
	running  = argonv1.MachineState_MACHINE_STATE_RUNNING
	stopped  = argonv1.MachineState_MACHINE_STATE_STOPPED
)

// wantMachine is the expected state of a machine after a plan.
type wantMachine struct {
	server    string
	placement uint64
	state     argonv1.MachineState
	reason    string
}

func TestMachines(t *testing.T) {
	tests := []struct {
		name    string
		cluster func() fixture
		// want is nil if no change is expected.
		want   *wantMachine
		events []string
	}{
		{
			name: "already running",
			cluster: func() fixture {
				f := newFixture("a", "b")
				f.machine("m", "a", run, running)
				return f
			},
		},
		{
			name: "new: placed",
			cluster: func() fixture {
				f := newFixture("a", "b")
				f.machine("m", "", run, pending)
				return f
			},
			want:   &wantMachine{"a", 4, pending, "starting on a"},
			events: []string{"machine-placed"},
		},
		{
			name: "new: placed on the requested server",
			cluster: func() fixture {
				f := newFixture("a", "b")
				f.machine("m", "", run, pending).Run.StartOn = "b"
				return f
			},
			want:   &wantMachine{"b", 4, pending, "starting on b"},
			events: []string{"machine-placed"},
		},
		{
			name: "restart: stopped",
			cluster: func() fixture {
				f := newFixture("a", "b")
				m := f.machine("m", "a", run, stopped)
				m.Assignment.Move, m.Run.ForceStop = &catalogv1.Move{FromServerId: "a", Epoch: m.GetAssignment().GetEpoch(), Restart: true}, true
				return f
			},
			want:   &wantMachine{"a", 4, pending, "restarted; starting on a"},
			events: []string{"machine-placed"},
		},
		{
			name: "restart: unassigned while it waits",
			cluster: func() fixture {
				f := newFixture("a", "b")
				m := f.machine("m", "a", run, stopped)
				m.Assignment.Move = &catalogv1.Move{FromServerId: "a", Epoch: m.GetAssignment().GetEpoch(), Restart: true}
				m.Spec.VolumeIds = []string{"gone"}
				return f
			},
			want: &wantMachine{"", 3, pending, "volume gone no longer exists"},
		},
		{
			name: "restart: still running",
			cluster: func() fixture {
				f := newFixture("a", "b")
				m := f.machine("m", "a", run, running)
				m.Assignment.Move = &catalogv1.Move{FromServerId: "a", Epoch: m.GetAssignment().GetEpoch(), Restart: true}
				return f
			},
		},
		{
			name: "server lost: moved",
			cluster: func() fixture {
				f := newFixture("a", "b").dead("a")
				f.machine("m", "a", run, running)
				return f
			},
			want:   &wantMachine{"b", 4, pending, "server a is lost; starting on b"},
			events: []string{"machine-lost", "machine-placed"},
		},
		{
			name: "server removed: moved",
			cluster: func() fixture {
				f := newFixture("b")
				f.machine("m", "a", run, running)
				return f
			},
			want:   &wantMachine{"b", 4, pending, "server a is lost; starting on b"},
			events: []string{"machine-lost", "machine-placed"},
		},
		{
			name: "server lost and no capacity elsewhere: reported once",
			cluster: func() fixture {
				f := newFixture("a", "b").dead("a")
				f.machine("m", "a", run, running).Spec.MemoryBytes = 64 * gib
				return f
			},
			want:   &wantMachine{"a", 3, pending, "server a is lost; no server has 65 GiB of memory free (64 GiB plus overhead); the most is 18 GiB on server b"},
			events: []string{"machine-lost", "machine-unplaceable"},
		},
		{
			name: "not moved away from its only data",
			cluster: func() fixture {
				f := newFixture("a", "b").dead("a")
				f.volume("v", 1, "a:in")
				f.machine("m", "a", run, running).Spec.VolumeIds = []string{"v"}
				return f
			},
			want:   &wantMachine{"a", 3, pending, "server a is lost; volume v is in sync only on a, which is down: start that server"},
			events: []string{"machine-lost"},
		},
		{
			name: "moved to its data",
			cluster: func() fixture {
				f := newFixture("a", "b", "c").dead("a")
				f.volume("v", 2, "a:in", "c:in")
				f.machine("m", "a", run, running).Spec.VolumeIds = []string{"v"}
				return f
			},
			want:   &wantMachine{"c", 4, pending, "server a is lost; starting on c"},
			events: []string{"machine-lost", "machine-placed"},
		},
		{
			name: "waits for its volume to be created",
			cluster: func() fixture {
				f := newFixture("a")
				f.volume("v", 1, "a:new").Epoch = 0
				f.machine("m", "", run, pending).Spec.VolumeIds = []string{"v"}
				return f
			},
			want: &wantMachine{"", 3, pending, "volume v is still being created"},
		},
		{
			name: "does not wait for another replica's image fetch",
			cluster: func() fixture {
				f := newFixture("a", "b")
				f.Images.Put("i", &catalogv1.Image{Meta: &argonv1.Meta{Id: "i"}, Copies: []*argonv1.ImageCopy{{ServerId: "a", Ready: true}, {ServerId: "b"}}})
				v := f.volume("v", 2, "a:in", "b:new")
				v.Epoch, v.Base = 0, &argonv1.Base{ImageId: "i"}
				f.machine("m", "", run, pending).Spec.VolumeIds = []string{"v"}
				return f
			},
			want:   &wantMachine{"a", 4, pending, "starting on a"},
			events: []string{"machine-placed"},
		},
		{
			name: "waits for all replicas to be created",
			cluster: func() fixture {
				f := newFixture("a", "b")
				f.volume("v", 2, "a:in", "b:new").Epoch = 0
				f.machine("m", "", run, pending).Spec.VolumeIds = []string{"v"}
				return f
			},
			want: &wantMachine{"", 3, pending, "volume v is still being created"},
		},
		{
			name: "does not wait for a replica that cannot be created",
			cluster: func() fixture {
				f := newFixture("a", "b", "c").dead("c")
				v := f.volume("v", 3, "a:in", "b:new", "c:new")
				v.Epoch, v.Replicas[1].Reason = 0, "no space left"
				f.machine("m", "", run, pending).Spec.VolumeIds = []string{"v"}
				return f
			},
			want:   &wantMachine{"a", 4, pending, "starting on a"},
			events: []string{"machine-placed"},
		},
		{
			name: "volume no longer exists",
			cluster: func() fixture {
				f := newFixture("a")
				f.machine("m", "", run, pending).Spec.VolumeIds = []string{"v"}
				return f
			},
			want: &wantMachine{"", 3, pending, "volume v no longer exists"},
		},
		{
			name: "volume is being removed",
			cluster: func() fixture {
				f := newFixture("a")
				v := f.volume("v", 1, "a:in")
				v.Removing, v.Attachment = true, &argonv1.Attachment{ServerId: "a"}
				f.machine("m", "", run, pending).Spec.VolumeIds = []string{"v"}
				return f
			},
			want: &wantMachine{"", 3, pending, "volume v is being removed"},
		},
		{
			name: "stopped: releases its server",
			cluster: func() fixture {
				f := newFixture("a")
				f.machine("m", "a", stop, stopped).Status.Reason = "powered off from inside"
				return f
			},
			want: &wantMachine{"", 3, stopped, "powered off from inside"},
		},
		{
			name: "still stopping: keeps its server",
			cluster: func() fixture {
				f := newFixture("a")
				f.machine("m", "a", stop, running)
				return f
			},
		},
		{
			name: "stopped in an earlier epoch: keeps its server",
			cluster: func() fixture {
				f := newFixture("a")
				f.machine("m", "a", stop, stopped).Status.Epoch = 2
				return f
			},
		},
		{
			name: "stop requested, server lost",
			cluster: func() fixture {
				f := newFixture("a", "b").dead("a")
				f.machine("m", "a", stop, running)
				return f
			},
			want: &wantMachine{"", 3, stopped, "server a was lost"},
		},
		{
			name: "stop requested before placement",
			cluster: func() fixture {
				f := newFixture("a")
				f.machine("m", "", stop, pending)
				return f
			},
			want: &wantMachine{"", 3, stopped, ""},
		},
		{
			name: "removal requested, still running",
			cluster: func() fixture {
				f := newFixture("a")
				f.machine("m", "a", remove, running)
				return f
			},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := tt.cluster()
			before := proto.CloneOf(f.Machines.Get("m"))
			actions := f.plan(time.Minute)
			if !proto.Equal(before, f.Machines.Get("m")) {
				t.Error("plan modified its input record")
			}
			if tt.want == nil {
				if len(actions) > 0 {
					t.Fatalf("planned %+v, want nothing", actions)
				}
				return
			}
			if len(actions) != 1 || len(actions[0].Put) != 1 {
				t.Fatalf("planned %+v, want one change", actions)
			}
			m := actions[0].Put[0].(*catalogv1.Machine)
			got := wantMachine{m.GetAssignment().GetServerId(), m.GetAssignment().GetEpoch(), m.GetStatus().GetState(), m.GetStatus().GetReason()}
			if got != *tt.want {
				t.Errorf("machine becomes %+v, want %+v", got, *tt.want)
			}
			if m.GetMeta().GetRevision() != 7 {
				t.Errorf("planned at revision %d, want that of the record", m.GetMeta().GetRevision())
			}
			if got := reasons(actions); !slices.Equal(got, tt.events) {
				t.Errorf("events %v, want %v", got, tt.events)
			}
			f.Machines.Put("m", m)
			if again := f.plan(time.Minute); len(again) > 0 {
				t.Errorf("second plan repeats the change: %+v", again)
			}
		})
	}
}

func TestMachineIsRemovedOnceStopped(t *testing.T) {
	for name, cluster := range map[string]func() fixture{
		"stopped":        func() fixture { f := newFixture("a"); f.machine("m", "a", remove, stopped); return f },
		"never placed":   func() fixture { f := newFixture("a"); f.machine("m", "", remove, pending); return f },
		"server is lost": func() fixture { f := newFixture("a", "b").dead("a"); f.machine("m", "a", remove, running); return f },
	} {
		t.Run(name, func(t *testing.T) {
			actions := cluster().plan(time.Minute)
			if len(actions) != 1 || len(actions[0].Delete) != 1 {
				t.Fatalf("planned %+v, want the record deleted", actions)
			}
		})
	}
}

// Machines that are placed in the same controller pass must not overcommit a server's memory.
func TestPlanDoesNotOvercommitMemory(t *testing.T) {
	f := newFixture("a", "b", "c").dead("c")
	for i := range 5 {
		f.machine(fmt.Sprintf("m%d", i), "c", run, running).Spec.MemoryBytes = 8 * gib
	}
	on := map[string]int{}
	for _, a := range f.plan(time.Minute) {
		on[a.Put[0].(*catalogv1.Machine).GetAssignment().GetServerId()]++
	}
	if on["a"] != 2 || on["b"] != 2 || on["c"] != 1 {
		t.Errorf("8 GiB machines per server: %v; want 2 on each server with 18 GiB, and 1 unplaced", on)
	}
}
