package machines

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/hypervisor/checkpoint"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file says what a checkpoint is made of in the records, and what it needs.

// BeingSaved is the checkpoint of a machine that is being taken, or about to be:
// its memory can't be sent elsewhere meanwhile. Nil if there is none.
func BeingSaved(st *catalog.State, m *argonv1.Machine) *argonv1.Checkpoint {
	for _, c := range CheckpointsOf(st, m.GetMeta().GetId()) {
		if record.BeingTaken(c) {
			return c
		}
	}
	return nil
}

// StorageOf is where a machine's memory may be kept: it has what its disks have, and
// stays on the servers that those are for. nil: anywhere.
func StorageOf(st *catalog.State, m *argonv1.Machine) *argonv1.Storage {
	labels := map[string]string{}
	for _, id := range m.GetSpec().GetVolumeIds() {
		maps.Copy(labels, st.Volumes.Get(id).GetStorage().GetServerLabels())
	}
	if len(labels) == 0 {
		return nil
	}
	return &argonv1.Storage{ServerLabels: labels}
}

// MemoryVolume is the volume for the memory of a checkpoint of a machine: thin,
// as large as the memory could become, and with as many replicas as the machine's
// disks have. The error says what no server has room for.
func MemoryVolume(st *catalog.State, m *argonv1.Machine, checkpointID, volumeID string, now time.Time) (*argonv1.Volume, error) {
	replicas := uint32(1)
	for _, id := range m.GetSpec().GetVolumeIds() {
		replicas = max(replicas, st.Volumes.Get(id).GetDesiredReplicas())
	}
	memory := m.GetSpec().GetMemoryBytes()
	size := (memory + checkpoint.Overhead(memory) + 1<<20 - 1) &^ (1<<20 - 1)
	// All that it may come to is there soon, unlike with a disk.
	servers, err := placement.PlaceReplicas(st, placement.Replicas{Count: int(replicas), NeedBytes: size, SizeBytes: size, Storage: StorageOf(st, m)})
	if len(servers) == 0 {
		return nil, fmt.Errorf("there is no room for its memory: %w", err)
	}
	v := &argonv1.Volume{
		Meta:      &argonv1.Meta{Id: volumeID, Name: "memory-" + strings.ToLower(checkpointID)},
		SizeBytes: size, DesiredReplicas: replicas, NextReplicaId: 1, CheckpointId: checkpointID, Storage: StorageOf(st, m),
	}
	for _, id := range servers {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: v.NextReplicaId, ServerId: id, State: argonv1.ReplicaState_REPLICA_STATE_CREATING, Since: timestamppb.New(now),
		})
		v.NextReplicaId++
	}
	return v, nil
}

// CheckpointIDs are new ones.
type CheckpointIDs struct{ Checkpoint, Memory string }

// NewCheckpoint makes the records of a checkpoint that is to be taken, and of
// the volume for its memory. An empty name: the machine's, with the time.
func NewCheckpoint(st *catalog.State, m *argonv1.Machine, name string, purpose argonv1.CheckpointPurpose, ids CheckpointIDs, now time.Time) (*argonv1.Checkpoint, *argonv1.Volume, error) {
	if purpose != argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND {
		for _, id := range m.GetSpec().GetVolumeIds() {
			if v := st.Volumes.Get(id); !driver.Of(v).Snapshots {
				return nil, nil, fmt.Errorf("its disk %s is local, and so has no snapshots", v.GetMeta().GetName())
			}
		}
	}
	memory, err := MemoryVolume(st, m, ids.Checkpoint, ids.Memory, now)
	if err != nil {
		return nil, nil, err
	}
	return &argonv1.Checkpoint{
		Meta:      &argonv1.Meta{Id: ids.Checkpoint, Name: cmp.Or(name, nameAt(m, now)), Created: timestamppb.New(now)},
		MachineId: m.GetMeta().GetId(), State: argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED, Purpose: purpose,
		MemoryVolumeId: ids.Memory,
	}, memory, nil
}

// nameAt names a machine's checkpoint after its time.
func nameAt(m *argonv1.Machine, now time.Time) string {
	const most = 63 - len("-20060102-150405")
	name := m.GetMeta().GetName()
	return name[:min(len(name), most)] + now.UTC().Format("-20060102-150405")
}

// CheckpointsOf lists a machine's checkpoints, oldest first.
func CheckpointsOf(st *catalog.State, machineID string) []*argonv1.Checkpoint {
	return slices.SortedFunc(st.CheckpointsOf(machineID), func(a, b *argonv1.Checkpoint) int {
		// Ids sort by the clocks of those who made them.
		return cmp.Or(cmp.Compare(a.GetMeta().GetCreatedRevision(), b.GetMeta().GetCreatedRevision()),
			cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
}

// LastCheckpoint is the newest that a machine can be resumed from; nil if there
// is none.
func LastCheckpoint(st *catalog.State, machineID string) *argonv1.Checkpoint {
	has := st.Machines.Get(machineID).GetSpec().GetVolumeIds()
	for _, c := range slices.Backward(CheckpointsOf(st, machineID)) {
		// Its memory must know no disk that the machine has no more.
		gone := slices.ContainsFunc(record.AsStarted(c.GetMachine()).GetSpec().GetVolumeIds(), func(id string) bool { return !slices.Contains(has, id) })
		if !record.ForSuspend(c) && !gone && Unusable(st, c) == "" {
			return c
		}
	}
	return nil
}

// Unusable says in one line why nothing can go on from a checkpoint; empty if
// something can, as far as the records tell.
func Unusable(st *catalog.State, c *argonv1.Checkpoint) string {
	if c.GetState() != argonv1.CheckpointState_CHECKPOINT_STATE_READY {
		return "it is " + record.Word(c.GetState())
	}
	memory := st.Volumes.Get(c.GetMemoryVolumeId())
	if memory == nil || memory.GetRemoving() {
		return "the volume with its memory is gone"
	}
	if why := unserved(st, memory); why != "" {
		return "the volume with its memory " + why
	}
	if record.ForSuspend(c) {
		return ""
	}
	for _, id := range record.AsStarted(c.GetMachine()).GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		s := record.Snapshot(v, c.GetSnapshots()[id])
		switch {
		case v == nil || v.GetRemoving():
			return fmt.Sprintf("its disk %s is gone", cmp.Or(v.GetMeta().GetName(), id))
		case s.GetRemoving() || !record.Taken(s):
			return fmt.Sprintf("the snapshot of its disk %s is gone", v.GetMeta().GetName())
		}
	}
	return ""
}

// unserved says why no server could serve a volume now; empty if one could.
func unserved(st *catalog.State, v *argonv1.Volume) string {
	set := record.InSyncSet(v)
	switch {
	case len(set) == 0:
		return "has no replica in sync"
	case !slices.ContainsFunc(set, func(r *argonv1.Replica) bool { return placement.Alive(st, r.GetServerId()) }):
		return "is in sync only on servers that are down"
	}
	return ""
}
