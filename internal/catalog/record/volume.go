package record

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// InSync reports whether a replica is in its volume's in-sync set, which means that it has every
// acknowledged write. It does not check whether the replica's server is alive.
func InSync(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
}

// InSyncSet returns a volume's in-sync replicas.
func InSyncSet(v interface{ GetReplicas() []*argonv1.Replica }) []*argonv1.Replica {
	var set []*argonv1.Replica
	for _, r := range v.GetReplicas() {
		if InSync(r) {
			set = append(set, r)
		}
	}
	return set
}

// AnyInSync reports whether a volume has an in-sync replica.
func AnyInSync(v *catalogv1.Volume) bool { return slices.ContainsFunc(v.GetReplicas(), InSync) }

// BeingCreated reports whether a replica is waiting for its server to create it. A replica whose
// creation failed has a reason set and does not count.
func BeingCreated(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING && r.GetReason() == ""
}

// BeingRemoved reports whether a replica is being deleted.
func BeingRemoved(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_REMOVING
}

// Clean reports whether the in-sync replicas of an unattached volume are identical, because it was
// never attached or its last attachment ended cleanly.
func Clean(v *catalogv1.Volume) bool { return v.GetClean() || v.GetEpoch() == 0 }

// AwaitsRecovery follows the name of a volume that cannot be used because Volume.recovery is set.
const AwaitsRecovery = "is waiting for its record to be rebuilt from its replicas"

// AwaitsReplicas reports whether the leader has yet to rebuild a volume's record from the reports of its replicas.
func AwaitsReplicas(v *catalogv1.Volume) bool {
	return v.GetRecovery() != nil && !v.GetRemoving() && !External(v)
}

// Replica returns a volume's replica with the given ID, or nil if there is none.
func Replica(v *catalogv1.Volume, id uint32) *argonv1.Replica {
	for _, r := range v.GetReplicas() {
		if r.GetId() == id {
			return r
		}
	}
	return nil
}

// ScrubPending reports whether a scrub of a volume was requested and has not finished.
func ScrubPending(v *catalogv1.Volume) bool {
	return v.GetScrub().GetRequested() > v.GetScrub().GetFinished()
}

// Growing reports whether a volume's desired size exceeds its current size.
func Growing(v *catalogv1.Volume) bool { return v.GetDesiredSizeBytes() > v.GetSizeBytes() }

// Revocable reports whether a volume can be taken from its primary by force when a machine needs
// the volume. This is allowed if the primary is a confined server and has not attached the volume
// for a machine. A confined server uses such an attachment only for background work on the volume.
func Revocable(a *argonv1.Attachment, primary *argonv1.Server) bool {
	return a != nil && a.GetMachineId() == "" && Confined(primary)
}

// ForMaintenance reports whether a volume is attached only for background work on the volume
// itself, with no machine or client using it.
func ForMaintenance(a *argonv1.Attachment) bool {
	return a != nil && a.GetMachineId() == "" && !a.GetConnected()
}

// ReplicaServers returns the servers of all of a volume's replicas, in record order and regardless
// of their state.
func ReplicaServers(v interface{ GetReplicas() []*argonv1.Replica }) []string {
	var ids []string
	for _, r := range v.GetReplicas() {
		ids = append(ids, r.GetServerId())
	}
	return ids
}

// CreatedFromBase reports whether a new replica should be created from its volume's base instead of
// by a full resync. Data written since the volume was cloned does not prevent this, because that
// data is resynced afterwards. The result is false for a volume that is being flattened, unless the
// volume has never been attached.
func CreatedFromBase(v *catalogv1.Volume, r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING && ReplicaBase(v) != nil &&
		(v.GetEpoch() == 0 || !v.GetBase().GetFlattening())
}

// ReadsBase reports whether a volume's replica on a server reads from the volume's base or will be
// created from it. The base must then stay on that server.
func ReadsBase(v *catalogv1.Volume, serverID string) bool {
	return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return r.GetServerId() == serverID && NeedsBase(v, r)
	})
}

// NeedsBase is like ReadsBase, but for a single replica.
func NeedsBase(v *catalogv1.Volume, r *argonv1.Replica) bool {
	return !BeingRemoved(r) && (r.GetBased() || CreatedFromBase(v, r))
}

// Snapshot returns a volume's snapshot with the given ID, or nil if there is none.
func Snapshot(v *catalogv1.Volume, id uint32) *argonv1.Snapshot {
	for _, s := range v.GetSnapshots() {
		if s.GetId() == id {
			return s
		}
	}
	return nil
}

// Taken reports whether a snapshot has been taken, as opposed to only requested.
func Taken(s *argonv1.Snapshot) bool {
	return s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_READY
}

// SnapshotServers returns the servers whose replicas have a snapshot.
func SnapshotServers(v *catalogv1.Volume, s *argonv1.Snapshot) []string {
	var ids []string
	for _, r := range v.GetReplicas() {
		if !BeingRemoved(r) && slices.Contains(s.GetReplicaIds(), r.GetId()) {
			ids = append(ids, r.GetServerId())
		}
	}
	return ids
}

// NoInSyncReplica returns the status reason of a machine that waits because v has no in-sync replica.
func NoInSyncReplica(v *catalogv1.Volume) string {
	return "volume " + v.GetMeta().GetName() + " has no in-sync replica"
}

// MaxDamagedRanges is the maximum number of damaged ranges in a volume's record.
const MaxDamagedRanges = 64

// DamagedRanges returns the unreadable ranges of a volume and of its existing snapshots.
func DamagedRanges(v *catalogv1.Volume) []*argonv1.DamagedRange {
	return slices.DeleteFunc(slices.Clone(v.GetDamagedRanges()), func(d *argonv1.DamagedRange) bool {
		return d.GetSnapshotId() != 0 && Snapshot(v, d.GetSnapshotId()) == nil
	})
}

// RequestScrub requests a scrub of a volume, unless one is pending.
func RequestScrub(v *catalogv1.Volume) {
	if v.Scrub == nil {
		v.Scrub = &argonv1.Scrub{}
	}
	v.Scrub.Requested = max(v.Scrub.Requested, v.Scrub.Finished+1)
}
