package controller

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const suspend = argonv1.DesiredState_DESIRED_STATE_SUSPENDED

// checkpoint adds a checkpoint of machine m, with a memory volume and a snapshot of volume v.
func (f fixture) checkpoint(id string, state argonv1.CheckpointState, age time.Duration) *catalogv1.Checkpoint {
	c := &catalogv1.Checkpoint{
		Meta: meta(id), MachineId: "m", State: state, Purpose: argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL,
		MemoryVolumeId: "memory-" + id, Snapshots: map[string]uint32{"v": 1}, Machine: &catalogv1.Machine{Spec: &argonv1.MachineSpec{VolumeIds: []string{"v"}}, Run: &catalogv1.MachineRun{GenerationId: "as-then"}},
	}
	if m := f.Machines.Get("m"); m != nil && len(m.GetSpec().GetVolumeIds()) == 0 {
		m.Spec.VolumeIds = []string{"v"} // match the checkpoint's volumes
	}
	c.Meta.Created = timestamppb.New(noon.Add(-age))
	f.Checkpoints.Put(id, c)
	f.volume("memory-"+id, 1, "b:in").CheckpointId = id
	if v := f.Volumes.Get("v"); v == nil {
		f.volume("v", 2, "a:in", "b:in").Snapshots = []*argonv1.Snapshot{
			{Id: 1, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1, 2}},
		}
	}
	return c
}

// planned runs the planner once. It returns the resulting records of the test's machine "m" and
// checkpoint "c", and the reasons of the machine's events.
func planned(f fixture) (m *catalogv1.Machine, c *catalogv1.Checkpoint, events []string) {
	m, c = f.Machines.Get("m"), f.Checkpoints.Get("c")
	for _, a := range f.plan(0) {
		for _, rec := range a.Put {
			switch r := rec.(type) {
			case *catalogv1.Machine:
				m = r
			case *catalogv1.Checkpoint:
				if r.GetMeta().GetId() == "c" {
					c = r
				}
			}
		}
		if slices.ContainsFunc(a.Events, func(e *argonv1.Event) bool { return e.GetKind() == "machine" }) {
			events = append(events, a.Events[len(a.Events)-1].GetReason())
			for _, e := range a.Events[:len(a.Events)-1] {
				events = append(events, e.GetReason())
			}
		}
	}
	return m, c, events
}

func TestLostMachineIsResumed(t *testing.T) {
	for _, tt := range []struct {
		name   string
		change func(f fixture, m *catalogv1.Machine)
		wake   string
		event  string
	}{
		{"latest checkpoint", func(f fixture, _ *catalogv1.Machine) {
			f.checkpoint("b", cpReady, time.Hour)
			f.checkpoint("c", cpReady, time.Minute)
		}, "c", "machine-resumed-from"},
		{"incomplete checkpoint is skipped", func(f fixture, _ *catalogv1.Machine) {
			f.checkpoint("b", cpReady, time.Hour)
			f.checkpoint("c", cpTaking, time.Minute).ServerId = "a"
		}, "b", "machine-resumed-from"},
		{"no checkpoint", func(fixture, *catalogv1.Machine) {}, "", "machine-not-resumed"},
		{"memory was reduced", func(f fixture, m *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute).Machine.Spec.MemoryBytes = 2 * m.GetSpec().GetMemoryBytes()
		}, "", "machine-not-resumed"},
		{"NIC was removed", func(f fixture, _ *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute).Machine.Spec.Networks = []*argonv1.NetworkInterface{{Mac: "a", NetworkId: "n"}}
		}, "", "machine-not-resumed"},
		{"snapshot is missing", func(f fixture, _ *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute)
			f.Volumes.Get("v").Snapshots = nil
		}, "", "machine-not-resumed"},
		{"memory is only on the lost server", func(f fixture, _ *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute)
			f.Volumes.Get("memory-c").Replicas[0].ServerId = "a"
		}, "", "machine-not-resumed"},
		{"lost while suspending", func(f fixture, m *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute)
			m.Status.State = argonv1.MachineState_MACHINE_STATE_SUSPENDING
		}, "c", "machine-resumed-from"},
		{"restart policy", func(f fixture, m *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute)
			m.Spec.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART
		}, "", ""},
		{"not yet running", func(f fixture, m *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute)
			m.Status.State = starting
		}, "", ""},
		{"already resuming from an older checkpoint", func(f fixture, m *catalogv1.Machine) {
			f.checkpoint("c", cpReady, time.Minute)
			m.Run.Resume = &argonv1.Resume{CheckpointId: "b"}
		}, "b", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("a", "b").dead("a")
			m := f.machine("m", "a", run, running)
			m.Spec.OnFailure, m.Run.GenerationId = argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME, "as-before"
			tt.change(f, m)
			got, _, events := planned(f)
			if got.GetRun().GetResume().GetCheckpointId() != tt.wake || got.GetAssignment().GetServerId() != "b" {
				t.Errorf("assigned to %s, resuming from %v", got.GetAssignment().GetServerId(), got.GetRun().GetResume())
			}
			if goesBack := tt.event == "machine-resumed-from"; (got.GetRun().GetGenerationId() != m.GetRun().GetGenerationId()) != goesBack {
				t.Errorf("generation ID = %q", got.GetRun().GetGenerationId())
			}
			if says := slices.Contains(events, "machine-resumed-from") || slices.Contains(events, "machine-not-resumed"); says != (tt.event != "") || says && !slices.Contains(events, tt.event) {
				t.Errorf("events %v, want %q", events, tt.event)
			}
		})
	}
}

// TestSuspension injects failures while a machine is being suspended. Afterwards, either the guest
// must still be running, or the machine must be suspended with its memory saved.
func TestSuspension(t *testing.T) {
	taking := func(f fixture) *catalogv1.Checkpoint {
		c := f.checkpoint("c", cpTaking, time.Minute)
		c.Purpose, c.Snapshots, c.ServerId, c.Epoch = forSuspend, nil, "a", 3
		return c
	}
	for _, tt := range []struct {
		name   string
		change func(f fixture, m *catalogv1.Machine)
		wanted argonv1.DesiredState
		server string
		state  argonv1.CheckpointState
	}{
		{"in progress", func(f fixture, _ *catalogv1.Machine) { taking(f) }, suspend, "a", cpTaking},
		{"server lost before the save", func(f fixture, _ *catalogv1.Machine) { taking(f); f.dead("a") }, run, "a", cpFailed},
		{"memory save failed", func(f fixture, _ *catalogv1.Machine) { taking(f).State = cpFailed }, run, "a", cpFailed},
		{"no checkpoint requested", func(fixture, *catalogv1.Machine) {}, run, "a", 0},
		{"saved, guest still running", func(f fixture, m *catalogv1.Machine) {
			taking(f).State = cpReady
			m.Run.Resume = &argonv1.Resume{CheckpointId: "c"}
		}, suspend, "a", cpReady},
		{"saved, suspended", func(f fixture, m *catalogv1.Machine) {
			taking(f).State = cpReady
			m.Run.Resume, m.Status.State = &argonv1.Resume{CheckpointId: "c"}, argonv1.MachineState_MACHINE_STATE_SUSPENDED
		}, suspend, "", cpReady},
		{"saved, server lost", func(f fixture, m *catalogv1.Machine) {
			taking(f).State = cpReady
			m.Run.Resume = &argonv1.Resume{CheckpointId: "c"}
			f.dead("a")
		}, suspend, "", cpReady},
		{"resumed, checkpoint consumed", func(f fixture, m *catalogv1.Machine) {
			taking(f).State = cpReady
			m.Run.Desired, m.Status.State = run, running
		}, run, "a", cpRemoving},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("a", "b")
			m := f.machine("m", "a", suspend, running)
			tt.change(f, m)
			got, c, _ := planned(f)
			if got.GetRun().GetDesired() != tt.wanted || got.GetAssignment().GetServerId() != tt.server || c.GetState() != tt.state {
				t.Errorf("desired state %v on %q, checkpoint state %v", got.GetRun().GetDesired(), got.GetAssignment().GetServerId(), c.GetState())
			}
		})
	}
}

func TestSchedule(t *testing.T) {
	for _, tt := range []struct {
		name    string
		change  func(f fixture, m *catalogv1.Machine)
		creates bool
		removes int
	}{
		{"first checkpoint due", func(fixture, *catalogv1.Machine) {}, true, 0},
		{"not due", func(f fixture, _ *catalogv1.Machine) { f.checkpoint("c", cpReady, 20*time.Second).Purpose = scheduled }, false, 0},
		{"due again", func(f fixture, _ *catalogv1.Machine) { f.checkpoint("c", cpReady, time.Minute).Purpose = scheduled }, true, 0},
		{"recent failure", func(f fixture, _ *catalogv1.Machine) { f.checkpoint("c", cpFailed, time.Second).Purpose = scheduled }, false, 0},
		{"checkpoint in progress", func(f fixture, m *catalogv1.Machine) { f.checkpoint("c", cpRequested, time.Minute) }, false, 0},
		{"machine not running", func(_ fixture, m *catalogv1.Machine) { m.Status.State = starting }, false, 0},
		{"over the retention limit", func(f fixture, _ *catalogv1.Machine) {
			for _, id := range []string{"c", "d", "e", "f"} {
				f.checkpoint(id, cpReady, time.Second).Purpose = scheduled
			}
			f.checkpoint("g", cpReady, time.Second) // manual checkpoints are not pruned
		}, false, 2},
		{"no free space", func(f fixture, _ *catalogv1.Machine) {
			for s := range f.Servers.Values() {
				s.Used = &argonv1.Resources{DiskBytes: 99 * gib}
			}
		}, false, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture("a", "b")
			m := f.machine("m", "a", run, running)
			m.Spec.CheckpointInterval, m.Spec.CheckpointsKept = durationpb.New(30*time.Second), 2
			tt.change(f, m)
			creates, removes := false, 0
			for _, a := range f.plan(0) {
				creates = creates || len(a.Create) == 2
				for _, rec := range a.Put {
					if c, ok := rec.(*catalogv1.Checkpoint); ok && c.GetState() == cpRemoving {
						removes++
					}
				}
			}
			if creates != tt.creates || removes != tt.removes {
				t.Errorf("creates: %v, removes %d; want %v, %d", creates, removes, tt.creates, tt.removes)
			}
		})
	}
}
