package replica

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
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
		seen   replicaSeen
		want   replicaStep
		behind bool
	}{
		{name: "empty volume", state: creating, want: createReplica},
		{name: "made before the record said so", state: creating, seen: replicaSeen{exists: true}, want: createReplica},
		{name: "from an image", state: creating, base: image, seen: replicaSeen{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "from an image that is elsewhere", state: creating, base: image, seen: replicaSeen{baseRecorded: true}, want: fetchImage},
		{name: "from an image that is gone", state: creating, base: image, want: keep},
		{name: "from a snapshot", state: creating, base: parent, seen: replicaSeen{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "from a snapshot that is elsewhere", state: creating, base: parent, seen: replicaSeen{baseRecorded: true}, want: createReplica, behind: true},
		{name: "written to already: of the image, to be given what is newer", state: creating, base: image, epoch: 1, seen: replicaSeen{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "written to already, and the image is to be fetched", state: creating, base: image, epoch: 1, seen: replicaSeen{baseRecorded: true, fetchable: true}, want: fetchImage},
		{name: "written to already, and the image can't be had", state: creating, base: image, epoch: 1, seen: replicaSeen{baseRecorded: true}, want: createReplica, behind: true},
		{name: "written to already, and the image is not to be needed any more", state: creating, base: &argonv1.Base{ImageId: "i", Flattening: true}, epoch: 1, seen: replicaSeen{baseRecorded: true, hasBase: true}, want: createReplica, behind: true},
		{name: "written to already, no base", state: creating, epoch: 1, want: createReplica, behind: true},
		{name: "written to already, of a snapshot", state: creating, base: parent, epoch: 1, seen: replicaSeen{baseRecorded: true, hasBase: true}, want: createReplica},
		{name: "in sync", state: inSync, seen: replicaSeen{exists: true}, want: keep},
		{name: "in sync and missing: nobody may make an empty one pass for it", state: inSync, want: keep},
		{name: "in sync and missing, and another one is in sync", state: inSync, seen: replicaSeen{spare: true}, want: giveUpReplica},
		{name: "in sync, as another one is", state: inSync, seen: replicaSeen{exists: true, spare: true}, want: keep},
		{name: "behind", state: outOfSync, seen: replicaSeen{exists: true}, epoch: 1, want: keep},
		{name: "behind and missing", state: outOfSync, epoch: 1, want: createReplica, behind: true},
		{name: "to be removed", state: removing, seen: replicaSeen{exists: true}, want: removeReplica},
		{name: "to be removed, gone already", state: removing, want: removeReplica},
		{name: "bad disk: new", state: creating, seen: replicaSeen{bad: true}, want: keep},
		{name: "bad disk: in sync and missing", state: inSync, seen: replicaSeen{bad: true, spare: true}, want: keep},
		{name: "bad disk: behind and missing", state: outOfSync, epoch: 1, seen: replicaSeen{bad: true}, want: keep},
		{name: "bad disk: to be removed", state: removing, seen: replicaSeen{bad: true, exists: true}, want: leaveReplica},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			v := &argonv1.Volume{Epoch: tt.epoch, Base: tt.base}
			step, behind := nextForReplica(v, &argonv1.Replica{State: tt.state}, tt.seen)
			if step != tt.want || behind != tt.behind {
				t.Errorf("next is %v, behind %v; want %v, %v", step, behind, tt.want, tt.behind)
			}
		})
	}
}
