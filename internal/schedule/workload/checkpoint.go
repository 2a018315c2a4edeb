package workload

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/checkpoint"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file builds the records of a checkpoint and checks its requirements.

// PendingCheckpoint returns the machine's checkpoint that is requested or in progress, or nil if
// there is none. The machine cannot migrate in the meantime.
func PendingCheckpoint(st *catalog.State, m *catalogv1.Machine) *catalogv1.Checkpoint {
	for _, c := range CheckpointsOf(st, m.GetMeta().GetId()) {
		if record.BeingTaken(c) {
			return c
		}
	}
	return nil
}

// StorageOf returns the placement constraint for the volume that stores a machine's saved memory,
// or nil if there is none. Memory contains data from the machine's disks, so the volume requires
// the same server labels and encryption as those disks.
func StorageOf(st *catalog.State, m *catalogv1.Machine) *argonv1.Storage {
	all := &argonv1.Storage{}
	for _, id := range m.GetSpec().GetVolumeIds() {
		proto.Merge(all, st.Volumes.Get(id).GetStorage())
	}
	all.Class = ""
	return driver.WithProjectRules(st.InProjectOf(m), driver.Constraints(all))
}

// MemoryVolumeBytes returns the size of the largest possible memory image of a machine, in whole MiB.
func MemoryVolumeBytes(m *catalogv1.Machine) uint64 {
	memory := m.GetSpec().GetMemoryBytes()
	return (memory + checkpoint.Overhead(memory) + 1<<20 - 1) &^ (1<<20 - 1)
}

// MemoryVolume returns the record of the volume that holds a checkpoint's memory. The volume is
// thin, sized for the largest possible memory image, and has as many replicas as the machine's
// disks, or is in their Ceph store. It returns an error if no server has capacity for it.
func MemoryVolume(st *catalog.State, m *catalogv1.Machine, checkpointID, volumeID string, now time.Time) (*catalogv1.Volume, error) {
	replicas := uint32(1)
	for _, id := range m.GetSpec().GetVolumeIds() {
		replicas = max(replicas, st.Volumes.Get(id).GetDesiredReplicas())
	}
	size := MemoryVolumeBytes(m)
	v := &catalogv1.Volume{
		Meta:      &argonv1.Meta{Id: volumeID, Project: m.GetMeta().GetProject(), Name: "memory-" + strings.ToLower(checkpointID)},
		SizeBytes: size, DesiredReplicas: replicas, NextReplicaId: 1, CheckpointId: checkpointID, Storage: StorageOf(st, m),
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		if disk := st.Volumes.Get(id); record.External(disk) && driver.Satisfies(disk, v.GetStorage()) {
			v.Store, v.StoreName = disk.GetStore(), disk.GetStoreName()
			break
		}
	}
	choose := func() ([]string, error) {
		// Unlike a disk, a checkpoint's memory volume fills up immediately, so require free space
		// for its full size.
		return placement.PlaceReplicas(st, placement.Replicas{
			Count: int(replicas), NeedBytes: size, SizeBytes: size, Storage: v.GetStorage(),
		})
	}
	if err := driver.For(v).Place(v, choose, now); err != nil {
		return nil, fmt.Errorf("create checkpoint volume: the disks have no capacity for the machine's memory dump: %w", err)
	}
	return v, nil
}

// CheckpointIDs holds the new IDs for a checkpoint and its memory volume.
type CheckpointIDs struct{ Checkpoint, Memory string }

// NewCheckpoint returns the records for a requested checkpoint and its memory volume. An empty name
// defaults to the machine's name with a timestamp.
func NewCheckpoint(
	st *catalog.State, m *catalogv1.Machine, name string, purpose argonv1.CheckpointPurpose, ids CheckpointIDs, now time.Time,
) (*catalogv1.Checkpoint, *catalogv1.Volume, error) {
	if purpose != argonv1.CheckpointPurpose_CHECKPOINT_PURPOSE_SUSPEND {
		for _, id := range m.GetSpec().GetVolumeIds() {
			if v := st.Volumes.Get(id); !driver.Of(v).Snapshots {
				return nil, nil, fmt.Errorf("disk %s is %s and does not support snapshots",
					v.GetMeta().GetName(), driver.For(v).Description().Name)
			} else if v.GetMove() != nil {
				return nil, nil, fmt.Errorf("disk %s is moving to another store", v.GetMeta().GetName())
			} else if v.GetRestore() != nil {
				return nil, nil, fmt.Errorf("disk %s is still being restored from a backup", v.GetMeta().GetName())
			}
		}
	}
	memory, err := MemoryVolume(st, m, ids.Checkpoint, ids.Memory, now)
	if err != nil {
		return nil, nil, err
	}
	name = cmp.Or(name, defaultCheckpointName(st, m, now))
	return &catalogv1.Checkpoint{
		Meta:      &argonv1.Meta{Id: ids.Checkpoint, Project: m.GetMeta().GetProject(), Name: name, Created: timestamppb.New(now)},
		MachineId: m.GetMeta().GetId(), State: argonv1.CheckpointState_CHECKPOINT_STATE_REQUESTED, Purpose: purpose,
		MemoryVolumeId: ids.Memory,
	}, memory, nil
}

// defaultCheckpointName returns an unused name that consists of the machine's name and the time.
func defaultCheckpointName(st *catalog.State, m *catalogv1.Machine, now time.Time) string {
	name := record.WithSuffix(m.GetMeta().GetName(), now.UTC().Format("20060102-150405"))
	return catalog.FreeName(&st.Checkpoints, m.GetMeta().GetProject(), name)
}

// CheckpointsOf lists a machine's checkpoints, oldest first.
func CheckpointsOf(st *catalog.State, machineID string) []*catalogv1.Checkpoint {
	return slices.SortedFunc(st.CheckpointsOf(machineID), func(a, b *catalogv1.Checkpoint) int {
		// Sort by the catalog revision at creation first. The order of IDs is less reliable,
		// because it depends on the clocks of the servers that generated them.
		return cmp.Or(cmp.Compare(a.GetMeta().GetCreatedRevision(), b.GetMeta().GetCreatedRevision()),
			cmp.Compare(a.GetMeta().GetId(), b.GetMeta().GetId()))
	})
}

// LastCheckpoint returns the newest checkpoint from which a machine can resume, or nil if there is
// none.
func LastCheckpoint(st *catalog.State, machineID string) *catalogv1.Checkpoint {
	has := st.Machines.Get(machineID).GetSpec()
	for _, c := range slices.Backward(CheckpointsOf(st, machineID)) {
		gone := lacksHardware(has, record.AsStarted(c.GetMachine()).GetSpec())
		// A restored catalog does not know whether its last checkpoint is the machine's last one.
		outdated := c.GetTaken().AsTime().Before(st.Cluster.GetRecovered().AsTime())
		if !record.ForSuspend(c) && !gone && !outdated && Unusable(st, c) == "" {
			return c
		}
	}
	return nil
}

// lacksHardware reports whether the guest that was saved with a spec needs a disk, a NIC, vCPUs or memory that the
// machine no longer has. Quotas and placement count only the machine's current size.
func lacksHardware(has, saved *argonv1.MachineSpec) bool {
	lacksDisk := func(id string) bool { return !slices.Contains(has.GetVolumeIds(), id) }
	lacksNIC := func(n *argonv1.NetworkInterface) bool {
		now := record.InterfaceWithMAC(has.GetNetworks(), n.GetMac())
		return now == nil || now.GetNetworkId() != n.GetNetworkId()
	}
	return saved.GetCpus() > has.GetCpus() || saved.GetMemoryBytes() > has.GetMemoryBytes() ||
		slices.ContainsFunc(saved.GetVolumeIds(), lacksDisk) || slices.ContainsFunc(saved.GetNetworks(), lacksNIC)
}

// Unusable returns a one-line reason why a checkpoint cannot be resumed, or "" if the catalog
// records show no obstacle.
func Unusable(st *catalog.State, c *catalogv1.Checkpoint) string {
	if c.GetState() != argonv1.CheckpointState_CHECKPOINT_STATE_READY {
		return "it is " + record.FormatEnum(c.GetState())
	}
	memory := st.Volumes.Get(c.GetMemoryVolumeId())
	if memory == nil || memory.GetRemoving() {
		return "its memory volume no longer exists"
	}
	if why := driver.For(memory).Unavailable(st, memory); why != "" {
		return "its memory volume " + why
	}
	if record.ForSuspend(c) {
		return ""
	}
	for _, id := range record.AsStarted(c.GetMachine()).GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		s := record.Snapshot(v, c.GetSnapshots()[id])
		switch {
		case v == nil || v.GetRemoving():
			return fmt.Sprintf("its disk %s no longer exists", cmp.Or(v.GetMeta().GetName(), id))
		case s.GetRemoving() || !record.Taken(s):
			return fmt.Sprintf("the snapshot of its disk %s no longer exists", v.GetMeta().GetName())
		}
	}
	return ""
}
