package mirror

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file contains the primary's changes to a volume's record. They are pure functions, which
// Attachment and the simulated catalog run inside a compare-and-swap.

// Member is a replica in the in-sync set, together with the incarnation recorded for it (rule I7).
type Member struct {
	ID          uint32
	Incarnation uint64
}

// Proposal is a record change that the core requests. It is valid only in the epoch in which it was
// made.
type Proposal struct {
	Epoch uint64
	// InSync is the complete desired in-sync set. It is never empty.
	InSync []Member
	// Reasons explains why replicas leave the in-sync set. It is keyed by replica ID.
	Reasons map[uint32]string
	// Generation, if not 0, is the generation with which the primary will stamp writes.
	Generation uint64
	// EqualBefore, if not 0, is a generation. All writes of earlier generations are durable on
	// every replica that the catalog records as in sync.
	EqualBefore uint64
	// Facts describes the resync progress of out-of-sync replicas.
	Facts []fact
	// Taken, if not nil, is a snapshot that is now durable on all of InSync.
	Taken *Taken
	// Size, if not 0, is the size to which all of InSync have grown.
	Size uint64
	// RolledBack, if not 0, is the snapshot to which the volume has been rolled back.
	RolledBack uint32
	// Scrubbed, if not nil, is the result of a scrub.
	Scrubbed *argonv1.Scrub
	// Release ends the attachment. Clean means that all of InSync are equal and flushed.
	Release, Clean bool
}

// FirstGeneration is the generation of a volume's first attachment, so no write has an older
// generation. Consider a replica that holds only the volume's initial content (its base, or zeros).
// No matter when it was created, it differs from the other replicas only by writes of
// FirstGeneration or later.
const FirstGeneration = 1

// Take assigns the volume to a new primary and increments the epoch. It reports whether the
// previous attachment ended cleanly. Only the caller learns this, because Take clears the record's
// clean flag (rule I4, first half).
func Take(v *catalogv1.Volume, h volume.Primary, now time.Time) (wasClean bool, err error) {
	if record.External(v) {
		return false, fmt.Errorf("volume %s has moved to store %s", v.GetMeta().GetName(), v.GetStoreName())
	}
	if len(inSyncMembers(v)) == 0 && !v.GetRemoving() {
		return false, fmt.Errorf("volume %s has no in-sync replica yet: wait for one to be created, or promote a stale replica",
			v.GetMeta().GetName())
	}
	if wasClean, err = volume.Take(v, h, now); err != nil {
		return false, err
	}
	v.Generation++
	if wasClean {
		v.EqualBefore = v.Generation
	}
	return wasClean, nil
}

// takeMoveTarget starts a generation for the blank replicas that a volume is moving to. They have never
// been sealed, so they can share the epoch of the source's attachment.
func takeMoveTarget(v *catalogv1.Volume, attempt uint64) error {
	v.Generation++
	v.EqualBefore = v.Generation
	return volume.CheckMoveAttempt(v, attempt)
}

// Apply applies a proposal to the record. It returns volume.ErrDeposed if the record is in another
// epoch, which means that the volume has a newer primary (rules I3 and I4).
//
// Apply is idempotent, so a proposal with an unknown outcome can be retried.
func Apply(v *catalogv1.Volume, p Proposal, now time.Time) error {
	if p.Release && v.GetEpoch() == p.Epoch && v.GetAttachment() == nil {
		return nil
	}
	if v.GetEpoch() != p.Epoch || v.GetAttachment() == nil {
		return fmt.Errorf("volume %s is in epoch %d, but this primary has epoch %d: %w",
			v.GetMeta().GetName(), v.GetEpoch(), p.Epoch, volume.ErrDeposed)
	}
	if record.External(v) && !anyRemains(v, p.InSync) {
		// A move keeps the epoch, so the epoch does not reject the attachment of a discarded copy.
		return fmt.Errorf("the replicas of volume %s were discarded by a move: %w", v.GetMeta().GetName(), volume.ErrDeposed)
	}
	changed := false
	for _, r := range v.GetReplicas() {
		i := slices.IndexFunc(p.InSync, func(m Member) bool { return m.ID == r.GetId() })
		switch {
		case i >= 0 && r.GetState() != argonv1.ReplicaState_REPLICA_STATE_REMOVING:
			changed = changed || r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
			setState(r, argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, "", now)
			r.Incarnation, r.CopiedTo, r.CopiedBase = p.InSync[i].Incarnation, 0, 0
		case r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC:
			changed = true
			setState(r, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, p.Reasons[r.GetId()], now)
			// Use the record's EqualBefore rather than the proposal's, because the replica may have
			// missed the flush on which the proposal's value is based.
			r.EqualBefore, r.CopiedTo, r.CopiedBase = v.GetEqualBefore(), 0, 0
		}
	}
	if changed {
		v.Generation++
	}
	v.Generation = max(v.GetGeneration(), p.Generation)
	v.EqualBefore = max(v.GetEqualBefore(), p.EqualBefore)
	applyUpdates(v, p, now)
	if p.Release {
		v.Attachment = nil
		v.Clean = p.Clean
	}
	return nil
}

// anyRemains reports whether one of the members is a replica of v that is not being deleted.
func anyRemains(v *catalogv1.Volume, members []Member) bool {
	return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return !record.BeingRemoved(r) && slices.ContainsFunc(members, func(m Member) bool { return m.ID == r.GetId() })
	})
}

// fact is one event in the healing of a region, or in the resync of an out-of-sync replica.
type fact struct {
	found *volume.Finding
	// The emptied field is the ID of a replica that has lost all of its data and snapshots.
	emptied uint32
	// reached is the ID of a replica that now has a complete, flushed copy of the snapshot whose ID
	// is in the snapshot field. The replica's data equals that snapshot, except for what the resync
	// has written since.
	reached, snapshot uint32
	// The copied field is the ID of a replica whose resync has progressed to the byte offset
	// fact.to. Data before that offset can differ from the resync source only if it was written in
	// generation fact.base or later.
	copied uint32
	to     uint64
	base   uint64
}

func (f fact) about(id uint32) bool { return f.emptied == id || f.reached == id || f.copied == id }

// applyUpdates applies the parts of a proposal that do not concern the in-sync set. It is
// idempotent.
func applyUpdates(v *catalogv1.Volume, p Proposal, now time.Time) {
	for _, s := range v.GetSnapshots() {
		if t := p.Taken; t != nil && s.GetId() == t.ID && s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING {
			s.State = argonv1.SnapshotState_SNAPSHOT_STATE_READY
			s.Generation, s.SizeBytes, s.Created = t.Generation, t.Size, timestamppb.New(now)
			s.ReplicaIds = nil
			for _, m := range p.InSync {
				s.ReplicaIds = append(s.ReplicaIds, m.ID)
			}
		}
	}
	for _, f := range p.Facts {
		applyFact(v, f)
	}
	v.SizeBytes = max(v.GetSizeBytes(), p.Size)
	if v.GetDesiredSizeBytes() <= v.GetSizeBytes() {
		v.DesiredSizeBytes = 0
	}
	if p.RolledBack != 0 && v.GetRollbackTo() == p.RolledBack {
		v.RollbackTo = 0
	}
	if s := p.Scrubbed; s != nil && v.GetScrub().GetFinished() < s.GetFinished() {
		done := proto.CloneOf(s)
		done.Requested, done.FinishedAt = max(v.GetScrub().GetRequested(), s.GetFinished()), timestamppb.New(now)
		v.Scrub = done
	}
}

func applyFact(v *catalogv1.Volume, f fact) {
	if f.found != nil {
		v.DamagedRanges = f.found.AppliedTo(v)
	}
	if r := outOfSyncReplica(v, f.emptied); r != nil {
		r.EqualBefore, r.CopiedTo, r.CopiedBase, r.Based = 0, 0, 0, false
	}
	for _, s := range v.GetSnapshots() {
		if f.emptied != 0 {
			s.ReplicaIds = slices.DeleteFunc(s.ReplicaIds, func(id uint32) bool { return id == f.emptied })
		}
		if f.reached == 0 || s.GetId() != f.snapshot || s.GetState() != argonv1.SnapshotState_SNAPSHOT_STATE_READY {
			continue
		}
		if !slices.Contains(s.GetReplicaIds(), f.reached) {
			s.ReplicaIds = append(s.ReplicaIds, f.reached)
		}
		if r := outOfSyncReplica(v, f.reached); r != nil {
			r.EqualBefore, r.CopiedTo, r.CopiedBase = s.GetGeneration(), 0, 0
		}
	}
	if r := outOfSyncReplica(v, f.copied); r != nil {
		r.CopiedTo, r.CopiedBase = f.to, f.base
	}
}

// outOfSyncReplica returns the record's replica with this ID if it is out of sync, and nil
// otherwise.
func outOfSyncReplica(v *catalogv1.Volume, id uint32) *argonv1.Replica {
	for _, r := range v.GetReplicas() {
		if r.GetId() == id && r.GetState() == argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC {
			return r
		}
	}
	return nil
}

// Promote makes one replica the only member of the in-sync set, and raises the volume's epoch above
// every epoch that a replica has seen. Only an operator can request this, because writes that exist
// only on other replicas are lost.
func Promote(v *catalogv1.Volume, m Member, sealed uint64, now time.Time) error {
	if !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetId() == m.ID }) {
		return fmt.Errorf("volume %s has no replica %d", v.GetMeta().GetName(), m.ID)
	}
	if sealed >= maxEpoch {
		return fmt.Errorf("replica %d of volume %s reports the invalid epoch %d: promote another replica",
			m.ID, v.GetMeta().GetName(), sealed)
	}
	for _, r := range v.GetReplicas() {
		if r.GetId() == m.ID && r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC {
			// The promoted replica does not know which writes it missed. The other replicas must
			// therefore be resynced from the last generation in which they were equal to the
			// promoted replica.
			v.EqualBefore = min(v.GetEqualBefore(), r.GetEqualBefore())
		}
	}
	for _, r := range v.GetReplicas() {
		switch {
		case r.GetId() == m.ID:
			setState(r, argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, "promoted by an operator", now)
			r.Incarnation = m.Incarnation
		case r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC:
			setState(r, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, "another replica was promoted", now)
			r.EqualBefore = v.GetEqualBefore()
		default:
			r.EqualBefore = min(r.GetEqualBefore(), v.GetEqualBefore())
		}
	}
	for _, r := range v.GetReplicas() {
		r.CopiedTo, r.CopiedBase = 0, 0
	}
	// Snapshots that the promoted replica lacks are lost.
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		return s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_READY && !slices.Contains(s.GetReplicaIds(), m.ID)
	})
	v.RollbackTo = 0
	if sealed > v.GetEpoch() {
		skipGenerations(v, sealed)
	}
	v.Epoch = max(v.GetEpoch(), sealed) + 1
	v.Generation++
	v.HistoryId = v.GetGeneration() // Generations are never reused.
	v.Attachment = nil
	v.Clean = false
	return nil
}

func setState(r *argonv1.Replica, s argonv1.ReplicaState, reason string, now time.Time) {
	if r.GetState() == s {
		return
	}
	r.State, r.Reason, r.Since = s, fieldlimit.Truncate(reason), timestamppb.New(now)
}

// inSyncMembers lists the in-sync set.
func inSyncMembers(v *catalogv1.Volume) []Member {
	var ms []Member
	for _, r := range record.InSyncSet(v) {
		ms = append(ms, Member{ID: r.GetId(), Incarnation: r.GetIncarnation()})
	}
	return ms
}
