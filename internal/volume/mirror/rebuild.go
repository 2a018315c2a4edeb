package mirror

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
)

// This file rebuilds a volume's record from its replicas (D3).

const (
	// Each gap exceeds the possible lead of an absent replica. replicaIDGap is small, because a roster spans only 64 IDs.
	generationGap = 1 << 32
	epochGap      = 1 << 20
	replicaIDGap  = 16
	// maxGeneration is the limit for adding a gap, so that a forged generation cannot cause an overflow.
	maxGeneration = 1 << 63
)

// BeginRecovery marks a record that may be older than the volume's replicas. The volume must have no running primary.
func BeginRecovery(v *catalogv1.Volume) {
	v.Recovery = cmp.Or(v.GetRecovery(), &catalogv1.VolumeRecovery{Generation: v.GetGeneration()})
	v.Attachment = nil
}

// StartHistory raises a volume's generation above all that its replicas can have seen. A write with an older generation
// would not update a region's stamp, and resyncs and backups would miss it. The clock covers the generations that were
// used after an earlier restore of the same catalog (docs/decisions/0072). It also orders the histories that different
// restores start, so it counts nanoseconds: the gap must be shorter than the time between two restores.
func StartHistory(v *catalogv1.Volume, now time.Time) {
	if v.GetGeneration() < maxGeneration {
		v.Generation = max(v.GetGeneration()+generationGap, uint64(max(now.UnixNano(), 0)))
	}
	v.HistoryId = v.GetGeneration()
}

// Rebuild ends a volume's recovery, and makes the record describe the source. The source is that of the survey's
// verdict, or a complete replica that an operator has chosen. Rebuild returns the changes that the operator should know.
func (s Survey) Rebuild(v *catalogv1.Volume, source Report, now time.Time) (notes []string) {
	others := slices.DeleteFunc(reportSet(s.Trusted(v)), func(r Report) bool { return r.GetReplicaId() == source.GetReplicaId() })
	b := rebuilder{old: proto.CloneOf(v), source: source, reports: append(others, source), now: now}
	v.Recovery, v.Replicas = nil, nil
	v.SizeBytes, v.Clean, v.EqualBefore = source.GetSizeBytes(), source.GetClean(), b.equalBefore(source)
	notes = b.rebuildSnapshots(v)
	notes = append(notes, b.rebuildRollback(v)...)
	if v.GetSizeBytes() != b.old.GetSizeBytes() {
		notes = append(notes, fmt.Sprintf("the size is %d bytes", v.GetSizeBytes()))
	}
	for _, r := range b.reports {
		v.Replicas = append(v.Replicas, b.replica(v, r))
		v.Epoch = max(v.GetEpoch(), r.GetSealedEpoch(), 1)
		v.NextReplicaId = max(v.GetNextReplicaId(), slices.Max(append(slices.Clip(r.GetRosterReplicaIds()), r.GetReplicaId()))+1)
		if r.GetSizeBytes() > v.GetSizeBytes() && !r.Confined { // A replica cannot shrink.
			v.DesiredSizeBytes = max(v.GetDesiredSizeBytes(), r.GetSizeBytes())
		}
	}
	for _, r := range b.old.GetReplicas() {
		if !b.reports.has(r.GetId()) && (record.BeingRemoved(r) || slices.Contains(s.Silent, r.GetServerId())) {
			keepAbsent(v, r, now)
		}
	}
	if len(b.reports.missing(b.old)) > 0 { // Its replacement may turn up, and must not be taken for a new replica.
		v.NextReplicaId += replicaIDGap
	}
	slices.SortFunc(v.Replicas, func(a, b *argonv1.Replica) int { return cmp.Compare(a.GetId(), b.GetId()) })
	v.RecoveredFrom = max(source.GetRosterGeneration(), b.old.GetRecovery().GetGeneration(), FirstGeneration)
	v.Generation = max(v.GetGeneration(), b.reports.generation(b.old))
	StartHistory(v, now)
	return notes
}

// keepAbsent records a replica that has not reported, so that it is resynced or deleted when its server returns.
func keepAbsent(v *catalogv1.Volume, r *argonv1.Replica, now time.Time) {
	if !record.BeingRemoved(r) {
		distrust(r, "another replica was promoted", now)
		v.Epoch += epochGap
	}
	v.Replicas = append(v.Replicas, r)
}

// rebuilder holds the inputs of Rebuild.
type rebuilder struct {
	old     *catalogv1.Volume
	source  Report
	reports reportSet
	now     time.Time
}

// rebuildSnapshots lists the snapshots of the source, except those that the old record had already deleted.
func (b rebuilder) rebuildSnapshots(v *catalogv1.Volume) (notes []string) {
	v.Snapshots = nil
	for _, found := range b.source.GetSnapshots() {
		s := proto.CloneOf(record.Snapshot(b.old, found.GetId()))
		if s == nil && found.GetId() < b.old.GetNextSnapshotId() || record.Snapshot(v, found.GetId()) != nil {
			continue
		}
		if s == nil || record.Taken(s) && !sameSnapshot(s, found) {
			s = volume.RecoveredSnapshot(b.old, found.GetId(), b.now)
			notes = append(notes, fmt.Sprintf("snapshot %s was found", s.GetName()))
		}
		if !record.Taken(s) { // A resynced replica has a snapshot at the volume's later size, so the record knows better.
			s.State, s.Generation, s.SizeBytes = argonv1.SnapshotState_SNAPSHOT_STATE_READY, found.GetGeneration(), found.GetSizeBytes()
		}
		s.ReplicaIds = nil
		for _, r := range b.reports {
			if r == b.source || b.hasWhole(b.source, s) && b.hasWhole(r, s) {
				s.ReplicaIds = append(s.ReplicaIds, r.GetReplicaId())
			}
		}
		v.Snapshots = append(v.Snapshots, s)
	}
	for _, s := range b.old.GetSnapshots() {
		if kept := record.Snapshot(v, s.GetId()); kept == nil || kept.GetName() != s.GetName() {
			notes = append(notes, fmt.Sprintf("snapshot %s does not exist", s.GetName()))
		}
	}
	for _, r := range b.reports {
		for _, s := range r.GetSnapshots() {
			v.NextSnapshotId = max(v.GetNextSnapshotId(), s.GetId()+1)
		}
	}
	return notes
}

// sameSnapshot reports whether a replica's snapshot is the recorded one, and not one that got its ID after another
// recovery. A replica can have the generation of an earlier attempt to take the snapshot.
func sameSnapshot(recorded, found *argonv1.Snapshot) bool {
	return found.GetId() == recorded.GetId() && recorded.GetGeneration()-found.GetGeneration() < generationGap
}

// hasWhole reports whether a replica has a copy of the snapshot that no power failure has interrupted.
func (b rebuilder) hasWhole(r Report, s *argonv1.Snapshot) bool {
	recorded := slices.Contains(record.Snapshot(b.old, s.GetId()).GetReplicaIds(), r.GetReplicaId())
	return r.GetComplete() && slices.ContainsFunc(r.GetSnapshots(), func(found *argonv1.Snapshot) bool {
		return sameSnapshot(s, found) && (recorded || record.Taken(found) && found.GetGeneration() == s.GetGeneration())
	})
}

// rebuildRollback repeats a rollback only if the source has acknowledged no write since it started.
func (b rebuilder) rebuildRollback(v *catalogv1.Volume) (notes []string) {
	v.RollbackTo = record.Snapshot(v, b.source.GetRollbackTo()).GetId()
	if s := record.Snapshot(b.old, b.old.GetRollbackTo()); s != nil && s.GetId() != v.GetRollbackTo() {
		notes = append(notes, fmt.Sprintf("the rollback to snapshot %s has finished or never started, and is not repeated", s.GetName()))
	}
	return notes
}

// replica returns the record of a reported replica. The snapshots of v must have been rebuilt.
func (b rebuilder) replica(v *catalogv1.Volume, found Report) *argonv1.Replica {
	r := &argonv1.Replica{
		Id: found.GetReplicaId(), ServerId: found.ServerID, Disk: found.GetDisk(), Incarnation: found.GetIncarnation(),
		Based: found.GetBased() && v.GetBase() != nil,
	}
	if found == b.source || b.equalsSource(v, found) {
		setState(r, argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, "", b.now)
		return r
	}
	distrust(r, "may differ from the newest replica after a recovery of the catalog", b.now)
	r.EqualBefore = min(v.GetEqualBefore(), b.equalBefore(found))
	return r
}

// equalsSource reports whether a replica and the source were last used by one attachment, which ended cleanly.
func (b rebuilder) equalsSource(v *catalogv1.Volume, r Report) bool {
	current := b.reports.current(b.old)
	lacks := func(s *argonv1.Snapshot) bool { return !slices.Contains(s.GetReplicaIds(), r.GetReplicaId()) }
	return slices.Contains(current, r) && slices.Contains(current, b.source) && r.GetClean() && b.source.GetClean() &&
		r.GetSealedEpoch() == b.source.GetSealedEpoch() && r.GetSizeBytes() == v.GetSizeBytes() &&
		!slices.ContainsFunc(v.GetSnapshots(), lacks)
}

// equalBefore returns a generation before which a replica has the same writes as all others, or 0 if none is known.
// Any recorded replica may have been promoted since, so the one that was furthest behind sets the limit.
func (b rebuilder) equalBefore(found Report) uint64 {
	r := record.Replica(b.old, found.GetReplicaId())
	hadData := sameLineage(r, found.FoundReplica) && (record.InSync(r) || r.GetEqualBefore() != 0)
	joinedSince := found.GetRosterGeneration() > b.old.GetRecovery().GetGeneration()
	if !found.GetComplete() || !hadData && !joinedSince {
		return 0
	}
	limit := max(b.old.GetEqualBefore(), FirstGeneration)
	if b.old.GetClean() { // The next attachment has recorded this.
		limit = b.old.GetRecovery().GetGeneration() + 1
	}
	for _, r := range b.old.GetReplicas() {
		if !record.InSync(r) && r.GetEqualBefore() != 0 {
			limit = min(limit, r.GetEqualBefore())
		}
	}
	return limit
}
