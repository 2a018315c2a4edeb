package replica

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestNextForReplica(t *testing.T) {
	const (
		creating  = argonv1.ReplicaState_REPLICA_STATE_CREATING
		inSync    = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
		outOfSync = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
		removing  = argonv1.ReplicaState_REPLICA_STATE_REMOVING
	)
	image, parent := &argonv1.Base{ImageId: "i"}, &argonv1.Base{VolumeId: "p", SnapshotId: 1}
	tests := []struct {
		name   string
		state  argonv1.ReplicaState
		epoch  uint64
		base   *argonv1.Base
		seen   observedReplica
		want   replicaStep
		behind bool
	}{
		{name: "empty volume", state: creating, want: createReplica},
		{name: "created but not yet recorded", state: creating, seen: observedReplica{exists: true}, want: createReplica},
		{name: "from an image", state: creating, base: image, seen: observedReplica{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "from an image that is elsewhere", state: creating, base: image, seen: observedReplica{baseRecorded: true}, want: fetchImage},
		{name: "from an image that is gone", state: creating, base: image, want: keep},
		{name: "from a snapshot", state: creating, base: parent, seen: observedReplica{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "from a snapshot that is elsewhere", state: creating, base: parent, seen: observedReplica{baseRecorded: true}, want: createReplica, behind: true},
		{name: "already written, image is local", state: creating, base: image, epoch: 1, seen: observedReplica{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "already written, image is fetchable", state: creating, base: image, epoch: 1, seen: observedReplica{baseRecorded: true, fetchable: true}, want: fetchImage},
		{name: "already written, image is unavailable", state: creating, base: image, epoch: 1, seen: observedReplica{baseRecorded: true}, want: createReplica, behind: true},
		{name: "already written, flattening", state: creating, base: &argonv1.Base{ImageId: "i", Flattening: true}, epoch: 1, seen: observedReplica{baseRecorded: true, hasBase: true}, want: createReplica, behind: true},
		{name: "already written, no base", state: creating, epoch: 1, want: createReplica, behind: true},
		{name: "already written, from a snapshot", state: creating, base: parent, epoch: 1, seen: observedReplica{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "in sync", state: inSync, seen: observedReplica{exists: true}, want: keep},
		{name: "only in-sync replica is missing: not replaced by an empty one", state: inSync, want: updateReplicaReason},
		{name: "in sync and missing, with a spare", state: inSync, seen: observedReplica{spare: true}, want: markReplicaMissing},
		{name: "in sync, with a spare", state: inSync, seen: observedReplica{exists: true, spare: true}, want: keep},
		{name: "behind", state: outOfSync, seen: observedReplica{exists: true}, epoch: 1, want: keep},
		{name: "behind and missing", state: outOfSync, epoch: 1, want: createReplica, behind: true},
		{name: "removing", state: removing, seen: observedReplica{exists: true}, want: removeReplica},
		{name: "removing during an export", state: removing, seen: observedReplica{pinned: true}, want: keep},
		{name: "removing, already deleted", state: removing, want: removeReplica},
		{name: "bad disk: new", state: creating, seen: observedReplica{bad: true}, want: keep},
		{name: "bad disk: in sync and missing", state: inSync, seen: observedReplica{bad: true, spare: true}, want: keep},
		{name: "bad disk: behind and missing", state: outOfSync, epoch: 1, seen: observedReplica{bad: true}, want: keep},
		{name: "bad disk: removing", state: removing, seen: observedReplica{bad: true, exists: true}, want: deferReplicaRemoval},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			v := &catalogv1.Volume{Epoch: tt.epoch, Base: tt.base}
			step, behind := nextForReplica(v, &argonv1.Replica{State: tt.state}, tt.seen)
			if step != tt.want || behind != tt.behind {
				t.Errorf("got %v, behind %v; want %v, %v", step, behind, tt.want, tt.behind)
			}
		})
	}
}

func TestMissingReplicaReturns(t *testing.T) {
	r := &argonv1.Replica{State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, Reason: record.ReasonMissing}
	for exists, want := range map[bool]replicaStep{false: keep, true: updateReplicaReason} {
		if got, _ := nextForReplica(&catalogv1.Volume{}, r, observedReplica{exists: exists}); got != want {
			t.Errorf("exists = %v: got the step %v, want %v", exists, got, want)
		}
	}
}
