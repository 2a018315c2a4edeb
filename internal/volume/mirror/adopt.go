package mirror

import (
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file decides what becomes of a replica that is found on a disk after a restore, a reinstall or a
// move to another server. See "Adopting a disk" in docs/internals/replication.md.

// ErrDuplicateReplica is returned by Adopt for a replica that is still in use at its recorded location:
// the disk is a clone, or is shared with that server.
var ErrDuplicateReplica = errors.New("the same replica is still in use on another server")

const (
	// maxFoundNumber bounds the epochs and replica IDs that are accepted from a disk.
	maxFoundNumber = 1 << 31
	// maxRestarts is the largest accepted increase of a replica's incarnation over the value in the
	// catalog. Each new replica starts at a random 63-bit incarnation, so a replica that was
	// recreated under the same ID falls outside this range.
	maxRestarts = 1 << 20
)

// Adoption is the outcome of Adopt.
type Adoption uint8

const (
	// AlreadyRecorded means that the record already places the replica on this disk.
	AlreadyRecorded Adoption = iota
	// AdoptedInSync means that the replica stays in the in-sync set.
	AdoptedInSync
	// AdoptedOutOfSync means that the replica will be resynced or removed.
	AdoptedOutOfSync
	// NeedsPromotion means that the replica is newer than the catalog. The volume is not served until an
	// operator promotes a replica (rule I9).
	NeedsPromotion
	// Superseded means that the replica was not adopted, because the record refers to a newer one.
	Superseded
	// Diverged means that the replica was not adopted: it is newer than the catalog's record, but
	// the volume has since been served from other replicas.
	Diverged
	// Deferred means that the record is about to be rebuilt, which takes the replica into account.
	Deferred
)

// Candidate is a replica found on a disk.
type Candidate struct {
	*argonv1.FoundReplica
	// ServerID and Disk are its new location.
	ServerID, Disk string
	// Reachable reports whether a recorded replica exists on a working disk of a live server.
	Reachable func(*argonv1.Replica) bool
}

// Adopt records a found replica in its volume's record. It never adds a replica to the in-sync set, and
// never removes a reachable one from it.
func Adopt(v *catalogv1.Volume, c Candidate, now time.Time) (Adoption, error) {
	var r *argonv1.Replica
	othersInSync := false
	for _, o := range v.GetReplicas() {
		if o.GetId() == c.GetReplicaId() {
			r = o
		} else if record.InSync(o) && c.Reachable(o) {
			othersInSync = true
		}
	}
	related := sameLineage(r, c.FoundReplica)
	ahead := c.GetSealedEpoch() > v.GetEpoch() || r == nil && c.GetReplicaId() >= v.GetNextReplicaId() || passedOver(v, c.FoundReplica)
	here := r.GetServerId() == c.ServerID
	switch {
	case v.GetRecovery() != nil:
		return Deferred, nil
	case here && record.DiskOf(r) == c.Disk && ahead:
		return NeedsPromotion, nil
	case here && record.DiskOf(r) == c.Disk:
		return AlreadyRecorded, nil
	case c.GetSealedEpoch() >= maxFoundNumber || c.GetReplicaId() == 0 || c.GetReplicaId() >= maxFoundNumber:
		return Superseded, nil
	case r != nil && !here && c.Reachable(r):
		if related {
			return Superseded, ErrDuplicateReplica
		}
		return Superseded, nil
	case record.InSync(r) && !related && !ahead:
		return Superseded, nil
	case ahead && othersInSync:
		// Reserve the ID, because a new replica with the same ID would be mistaken for this one.
		v.NextReplicaId = max(v.GetNextReplicaId(), c.GetReplicaId()+1)
		return Diverged, nil
	}
	r = c.relocate(v, r, now)
	if ahead {
		c.awaitPromotion(v, now)
		return NeedsPromotion, nil
	}
	// The replica may have been sealed in an epoch older than the volume's. That is normal if
	// attempts to attach the volume failed while this replica was missing. But it can also mean
	// that the disk is an outdated copy. Such a replica therefore stays in the in-sync set in only
	// two cases. The first is that no other in-sync replica is reachable. The second is that the
	// volume has a primary, which then decides whether to keep the replica.
	missedEpoch := record.InSync(r) && c.GetSealedEpoch() < v.GetEpoch() && othersInSync && v.GetAttachment() == nil
	if missedEpoch || !related && !record.BeingRemoved(r) {
		distrust(r, "found on a disk that was added", now)
	}
	if record.InSync(r) {
		return AdoptedInSync, nil
	}
	return AdoptedOutOfSync, nil
}

// sameLineage reports whether a found replica is the recorded one, and not another that was created under its ID.
func sameLineage(r *argonv1.Replica, found *argonv1.FoundReplica) bool {
	return r != nil && found.GetIncarnation()-r.GetIncarnation() < maxRestarts
}

// passedOver reports whether the volume's last recovery continued from an older replica than the found one.
func passedOver(v *catalogv1.Volume, found *argonv1.FoundReplica) bool {
	g := found.GetRosterGeneration()
	return v.GetRecoveredFrom() != 0 && v.GetRecoveredFrom() < g && g < v.GetHistoryId()
}

// relocate records the candidate's location in r. If r is nil, relocate adds a new replica to the
// volume.
func (c Candidate) relocate(v *catalogv1.Volume, r *argonv1.Replica, now time.Time) *argonv1.Replica {
	if r == nil {
		r = &argonv1.Replica{Id: c.GetReplicaId(), Incarnation: c.GetIncarnation(), Since: timestamppb.New(now)}
		v.Replicas = append(v.Replicas, r)
		v.NextReplicaId = max(v.GetNextReplicaId(), c.GetReplicaId()+1)
		for _, s := range v.GetSnapshots() {
			if record.Taken(s) && slices.Contains(c.GetSnapshotIds(), s.GetId()) && !slices.Contains(s.GetReplicaIds(), r.GetId()) {
				s.ReplicaIds = append(s.ReplicaIds, r.GetId())
			}
		}
	}
	r.ServerId, r.Disk, r.Based = c.ServerID, c.Disk, c.GetBased() && v.GetBase() != nil
	return r
}

// awaitPromotion empties the in-sync set, so that the volume is not served until a replica is
// promoted. The in-sync set in the catalog cannot be trusted, because it is older than the replica
// that was found on the disk (c).
func (c Candidate) awaitPromotion(v *catalogv1.Volume, now time.Time) {
	for _, r := range v.GetReplicas() {
		if record.InSync(r) || r.GetId() == c.GetReplicaId() {
			distrust(r, "the catalog is older than the volume", now)
		}
	}
	skipGenerations(v, c.GetSealedEpoch())
	v.Epoch, v.Attachment, v.Clean = max(v.GetEpoch(), c.GetSealedEpoch())+1, nil, false
	BeginRecovery(v)
}

// distrust marks a replica as out of sync and clears its resync progress, so that the next resync
// copies everything.
func distrust(r *argonv1.Replica, reason string, now time.Time) {
	setState(r, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, reason, now)
	r.EqualBefore, r.CopiedTo, r.CopiedBase = 0, 0, 0
}

// skipGenerations advances the volume's generation past every generation that primaries may have
// used up to and including the given sealed epoch. The skip is needed when the catalog was restored
// from a backup that predates that epoch. Without the skip, a new write could leave a region's
// stamp unchanged.
//
// The calculation assumes that fewer than 2^32 generations pass between two skips, and that the
// epoch increases after every skip.
func skipGenerations(v *catalogv1.Volume, sealed uint64) {
	if sealed < maxFoundNumber {
		v.Generation = max(v.GetGeneration(), (sealed+1)<<32)
	}
}
