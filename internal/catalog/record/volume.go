package record

import (
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// InSync reports whether a replica is in its volume's in-sync set: it holds every write
// that was acknowledged. Whether its server is alive is another question.
func InSync(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
}

// InSyncSet are a volume's replicas in sync.
func InSyncSet(v *argonv1.Volume) []*argonv1.Replica {
	var set []*argonv1.Replica
	for _, r := range v.GetReplicas() {
		if InSync(r) {
			set = append(set, r)
		}
	}
	return set
}

// AnyInSync reports whether a volume has a replica in sync.
func AnyInSync(v *argonv1.Volume) bool { return slices.ContainsFunc(v.GetReplicas(), InSync) }

// BeingMade reports whether a replica's server is about to make it. One that it could
// not make has a reason.
func BeingMade(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING && r.GetReason() == ""
}

// BeingRemoved reports whether a replica is being deleted.
func BeingRemoved(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_REMOVING
}

// Clean reports whether all replicas in sync of a volume that nobody has attached are
// equal: it never was attached, or its last attachment has ended in order.
func Clean(v *argonv1.Volume) bool { return v.GetClean() || v.GetEpoch() == 0 }

// RestoreGap is the least by which a catalog restore raises a volume's generation. It is more generations
// than a volume uses between a backup and its restore.
const RestoreGap = 1 << 32

// JustRestored reports whether an unclean volume's record comes from a restored catalog, and its replicas
// have not been known to be equal since.
func JustRestored(v *argonv1.Volume) bool {
	return !Clean(v) && v.GetGeneration() >= v.GetEqualBefore()+RestoreGap
}

// ScrubPending reports whether a scrub of a volume was asked for and has not finished.
func ScrubPending(v *argonv1.Volume) bool {
	return v.GetScrub().GetRequested() > v.GetScrub().GetFinished()
}

// Growing reports whether a volume is to become larger than it is.
func Growing(v *argonv1.Volume) bool { return v.GetDesiredSizeBytes() > v.GetSizeBytes() }

// Revocable reports whether a machine may take over an attachment that its primary does not release.
// A confined server has no use for a volume other than machines and maintenance.
func Revocable(a *argonv1.Attachment, primary *argonv1.Server) bool {
	return a != nil && a.GetMachineId() == "" && Confined(primary)
}

// ForMaintenance reports whether a volume is attached for its own sake, and nobody uses it.
func ForMaintenance(a *argonv1.Attachment) bool {
	return a != nil && a.GetMachineId() == "" && !a.GetConnected()
}

// ReplicaServers lists the servers that a volume's replicas are on, whatever their
// state, in the order of the record.
func ReplicaServers(v *argonv1.Volume) []string {
	var ids []string
	for _, r := range v.GetReplicas() {
		ids = append(ids, r.GetServerId())
	}
	return ids
}

// MadeFromBase reports whether a replica is to be made from its volume's base,
// rather than to be copied to. What has been written since does not matter: that is
// copied to it. A base that the volume is about to need no more is not worth it.
func MadeFromBase(v *argonv1.Volume, r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING && v.GetBase() != nil &&
		(v.GetEpoch() == 0 || !v.GetBase().GetFlattening())
}

// ReadsBase reports whether a volume's replica on a server reads from the volume's base
// there, or is to be made from it: the base must stay.
func ReadsBase(v *argonv1.Volume, serverID string) bool {
	return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return r.GetServerId() == serverID && NeedsBase(v, r)
	})
}

// NeedsBase is ReadsBase for one replica.
func NeedsBase(v *argonv1.Volume, r *argonv1.Replica) bool {
	return !BeingRemoved(r) && (r.GetBased() || MadeFromBase(v, r))
}

// Snapshot finds a volume's snapshot by its id; nil if there is none.
func Snapshot(v *argonv1.Volume, id uint32) *argonv1.Snapshot {
	for _, s := range v.GetSnapshots() {
		if s.GetId() == id {
			return s
		}
	}
	return nil
}

// Taken reports whether a snapshot was taken; before that it was only asked for.
func Taken(s *argonv1.Snapshot) bool {
	return s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_READY
}

// SnapshotServers lists the servers whose replicas have a snapshot.
func SnapshotServers(v *argonv1.Volume, s *argonv1.Snapshot) []string {
	var ids []string
	for _, r := range v.GetReplicas() {
		if !BeingRemoved(r) && slices.Contains(s.GetReplicaIds(), r.GetId()) {
			ids = append(ids, r.GetServerId())
		}
	}
	return ids
}
