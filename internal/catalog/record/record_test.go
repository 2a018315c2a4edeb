package record

import (
	"maps"
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestMachineStates lists the meaning of every state in one place. A new state must be added here.
func TestMachineStates(t *testing.T) {
	want := map[string]string{
		"": "", "pending": "", "starting": "",
		"running": "guest running arrived", "paused": "guest arrived", "stopping": "guest", "suspending": "guest",
		"stopped": "rests", "failed": "arrived", "suspended": "rests-suspended",
	}
	got := map[string]string{}
	for n := range argonv1.MachineState_name {
		state := argonv1.MachineState(n)
		m := &catalogv1.Machine{
			Run:        &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_STOPPED},
			Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 2}, Status: &catalogv1.MachineStatus{State: state, ServerId: "a", Epoch: 2},
		}
		meaning := func() string {
			var is []string
			for _, p := range []struct {
				name  string
				holds func(*catalogv1.Machine) bool
			}{{"guest", HasGuest}, {"running", Running}, {"arrived", Arrived}, {"rests", AtRest}} {
				if p.holds(m) {
					is = append(is, p.name)
				}
			}
			return strings.Join(is, " ")
		}
		got[FormatEnum(state)] = meaning()
		m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_SUSPENDED
		if state == argonv1.MachineState_MACHINE_STATE_SUSPENDED && AtRest(m) {
			got[FormatEnum(state)] += "rests-suspended"
		}
		m.Status.Epoch = 1
		if late := meaning(); late != "" {
			t.Errorf("state %v of an earlier assignment satisfies %q", state, late)
		}
	}
	if !maps.Equal(got, want) {
		t.Errorf("state meanings = %q, want %q", got, want)
	}
}

func TestDesiredHere(t *testing.T) {
	on := func(w argonv1.DesiredState, a *catalogv1.Assignment) *catalogv1.Machine {
		return &catalogv1.Machine{Run: &catalogv1.MachineRun{Desired: w}, Assignment: a}
	}
	run, stop := argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.DesiredState_DESIRED_STATE_STOPPED
	leaving := &catalogv1.Assignment{ServerId: "a", Epoch: 2, Move: &catalogv1.Move{Epoch: 2}}
	moved := &catalogv1.Assignment{ServerId: "b", Epoch: 3, Move: &catalogv1.Move{Epoch: 2}}
	for name, tt := range map[string]struct {
		m      *catalogv1.Machine
		here   argonv1.DesiredState
		active bool
	}{
		"runs":                           {on(run, &catalogv1.Assignment{ServerId: "a"}), run, true},
		"has no server yet":              {on(run, nil), run, true},
		"is stopping":                    {on(stop, &catalogv1.Assignment{ServerId: "a"}), stop, true},
		"has stopped":                    {on(stop, nil), stop, false},
		"is leaving":                     {on(run, leaving), stop, true},
		"has left":                       {on(run, moved), run, true},
		"is being removed while leaving": {on(argonv1.DesiredState_DESIRED_STATE_REMOVED, leaving), argonv1.DesiredState_DESIRED_STATE_REMOVED, true},
	} {
		if here, active := DesiredHere(tt.m), Active(tt.m); here != tt.here || active != tt.active {
			t.Errorf("machine that %s: desired here %v, active %v; want %v, %v", name, here, active, tt.here, tt.active)
		}
	}
}

func TestFailCheckpoint(t *testing.T) {
	suspend := argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND
	suspending := func() *catalogv1.Machine {
		return &catalogv1.Machine{Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_SUSPENDED}}
	}
	saved := suspending()
	saved.Run.Resume = &argonv1.Resume{}
	for name, tt := range map[string]struct {
		purpose argonv1.CheckpointPurpose
		m       *catalogv1.Machine
		changes bool
	}{
		"suspend":                {suspend, suspending(), true},
		"suspend, already saved": {suspend, saved, false},
		"manual":                 {argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_MANUAL, suspending(), false},
		"machine deleted":        {suspend, nil, false},
	} {
		c := &catalogv1.Checkpoint{Purpose: tt.purpose, State: argonv1.CheckpointState_CHECKPOINT_STATE_TAKING}
		if got := FailCheckpoint(c, tt.m, "why"); got != tt.changes || ToRun(tt.m) != tt.changes || BeingTaken(c) || c.GetReason() != "why" {
			t.Errorf("%s: changed %v; %v %v", name, got, c, tt.m)
		}
	}
}

// A volume whose last attachment did not end cleanly is not Clean, because its replicas may differ.
func TestVolumePredicates(t *testing.T) {
	v := &catalogv1.Volume{Replicas: []*argonv1.Replica{
		{Id: 1, ServerId: "a", State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC},
		{Id: 2, ServerId: "b", State: argonv1.ReplicaState_REPLICA_STATE_CREATING},
		{Id: 3, ServerId: "c", State: argonv1.ReplicaState_REPLICA_STATE_CREATING, Reason: "no space left"},
		{Id: 4, ServerId: "d", State: argonv1.ReplicaState_REPLICA_STATE_REMOVING, Based: true},
	}}
	if !Clean(v) || AnyInSync(v) || len(InSyncSet(v)) != 0 {
		t.Errorf("a new volume is unclean, or in sync: %v", v)
	}
	if !BeingCreated(v.GetReplicas()[1]) || BeingCreated(v.GetReplicas()[2]) || ReadsBase(v, "d") {
		t.Error("failed replica counts as being created, or a replica being removed reads its base")
	}
	v.Epoch, v.Replicas[0].State = 1, argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	if Clean(v) || !AnyInSync(v) || len(InSyncSet(v)) != 1 {
		t.Errorf("volume that was never detached is clean, or not in sync: %v", v)
	}
	if got := ReplicaServers(v); !slices.Equal(got, []string{"a", "b", "c", "d"}) {
		t.Errorf("ReplicaServers = %v", got)
	}
}
