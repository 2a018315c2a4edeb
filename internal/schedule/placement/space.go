package placement

import (
	"cmp"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file computes how much space is left on a server's disk. Volumes are thin-provisioned, so
// their sizes may add up to more than the disk's capacity
// (docs/decisions/0016-thin-provisioning.md). Free space therefore depends only on the stored data,
// the data being copied to the disk, and the reserve.

// Reserve returns the space that is kept free on a disk of the given size: 5%, but at most 32 GiB.
// It lets existing volumes grow while an operator adds capacity.
func Reserve(diskBytes uint64) uint64 { return min(diskBytes/20, 32<<30) }

// CopyBytes estimates the disk space that a new replica of a volume uses after a full copy. The
// estimate is the space used by the largest in-sync replica. It includes that replica's snapshots
// (docs/decisions/0013) and the data that the replica reads from its base.
func CopyBytes(st *catalog.State, v *catalogv1.Volume) uint64 {
	if r := v.GetRestore(); r != nil {
		return r.GetBlob().GetDataBytes()
	}
	if v.GetEpoch() == 0 {
		return 0 // The replica is created empty, or reads from its base.
	}
	var most, snapshots uint64
	for _, r := range v.GetReplicas() {
		if u := ReplicaUsage(st, v, r); record.InSync(r) && u != nil {
			most, snapshots = max(most, u.GetUsedBytes()-u.GetSnapshotBytes()), max(snapshots, u.GetSnapshotBytes())
		}
	}
	if most == 0 {
		return v.GetSizeBytes() // No usage has been reported.
	}
	if b := v.GetBase(); b.GetVolumeId() != "" {
		most += st.Volumes.Get(b.GetVolumeId()).GetSizeBytes()
	} else if b != nil {
		most += st.Images.Get(b.GetImageId()).GetSizeBytes()
	}
	var snapshotSizes uint64 // A confined server may report any usage.
	for _, s := range v.GetSnapshots() {
		snapshotSizes += s.GetSizeBytes()
	}
	return min(most, v.GetSizeBytes()) + min(snapshots, snapshotSizes)
}

// ReplicaUsage returns a replica's measured usage, or nil if it has not been measured.
func ReplicaUsage(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) *argonv1.ReplicaUsage {
	list := st.Usage.Get(r.GetServerId()).GetReplicas()
	// A server sorts its report. An unsorted report can hide only that server's entries.
	i, found := slices.BinarySearchFunc(list, r.GetId(), func(u *argonv1.ReplicaUsage, id uint32) int {
		return cmp.Or(strings.Compare(u.GetVolumeId(), v.GetMeta().GetId()), cmp.Compare(u.GetReplicaId(), id))
	})
	if !found {
		return nil
	}
	return list[i]
}

// incomingBytes returns the bytes that running and pending copies will add to a server's disk.
func incomingBytes(st *catalog.State, serverID string) uint64 {
	var sum uint64
	for v, r := range ReplicasOn(st, serverID) {
		sum += remainingCopyBytes(st, v, r)
	}
	for i := range st.ImagesOn(serverID) {
		for _, c := range i.GetCopies() {
			if c.GetServerId() == serverID && !c.GetReady() {
				sum += i.GetSizeBytes()
			}
		}
	}
	return sum
}

// remainingCopyBytes returns the bytes that remain to be copied to a replica.
func remainingCopyBytes(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) uint64 {
	if record.InSync(r) && v.GetRestore() == nil || record.BeingRemoved(r) {
		return 0
	}
	return saturatingSub(CopyBytes(st, v), ReplicaUsage(st, v, r).GetUsedBytes())
}
