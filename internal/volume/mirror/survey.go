package mirror

import (
	"cmp"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// This file finds a volume's newest replica when its record may be out of date. The method resembles peering in Ceph.
// See "Restoring an older catalog" in docs/internals/replication.md.

// Report is a server's description of one of its replicas.
type Report struct {
	*argonv1.FoundReplica
	ServerID string
	// Confined is set if the server is trusted only with the replicas that the record places on it.
	Confined bool
}

// Plausible reports whether the numbers in a report are within the limits that Rebuild relies on.
func Plausible(r *argonv1.FoundReplica) bool {
	badID := func(id uint32) bool { return id == 0 || id >= maxFoundNumber }
	badSnapshot := func(s *argonv1.Snapshot) bool {
		return badID(s.GetId()) || !volume.ValidSize(s.GetSizeBytes()) || s.GetGeneration() >= maxGeneration
	}
	return !badID(r.GetReplicaId()) && volume.ValidSize(r.GetSizeBytes()) &&
		r.GetSealedEpoch() < maxFoundNumber && r.GetRosterGeneration() < maxGeneration &&
		len(r.GetSnapshots()) < layer.MaxLayers && !slices.ContainsFunc(r.GetSnapshots(), badSnapshot) &&
		!slices.ContainsFunc(r.GetRosterReplicaIds(), badID)
}

// Survey holds the servers' answers about one volume. A server that was removed from the cluster appears nowhere in it.
type Survey struct {
	// Reports must be Plausible.
	Reports []Report
	// Silent lists the servers that have not answered, and Partial those that could not read one of their disks.
	Silent, Partial []string
}

// Verdict is the result of a survey. At most one of Source, Await and Unknown is set. If none is, no usable replica
// is known to be current.
type Verdict struct {
	// Source is a replica with every flushed write, unless one of Gone had more.
	Source *Report
	// Await lists the servers that may have a newer replica.
	Await []string
	// Unknown is the ID of a replica that may be newer, but that no trusted server has.
	Unknown uint32
	// Gone lists the replicas that may have been newer, but that were deleted or whose servers were removed.
	Gone []uint32
}

// Judge looks for the newest replica of a volume for which BeginRecovery was called.
func (s Survey) Judge(v *catalogv1.Volume) (verdict Verdict) {
	reports := reportSet(s.Trusted(v))
	for _, r := range v.GetReplicas() { // Even a stale replica may have been promoted.
		if !record.BeingRemoved(r) && !reports.has(r.GetId()) && slices.Contains(s.Silent, r.GetServerId()) {
			verdict.Await = append(verdict.Await, r.GetServerId())
		}
	}
	if len(verdict.Await) > 0 {
		return verdict
	}
	missing := reports.missing(v)
	if others := slices.Concat(s.Silent, s.Partial); len(missing) > 0 && len(others) > 0 {
		return Verdict{Await: others} // The missing replica, or its replacement, can be anywhere.
	}
	for _, id := range missing {
		if record.Replica(v, id) == nil {
			return Verdict{Unknown: id}
		}
	}
	for _, r := range s.Reports {
		if len(missing) > 0 && r.GetRosterGeneration() > reports.generation(v) {
			return Verdict{Unknown: r.GetReplicaId()}
		}
	}
	if current := reports.current(v); len(current) > 0 {
		verdict.Source = new(slices.MaxFunc(current, compareCurrent))
	}
	verdict.Gone = missing
	return verdict
}

// reportSet has at most one report for each replica ID.
type reportSet []Report

// Trusted returns the reports that may change the record. Of two with the same ID, it keeps the newer one.
func (s Survey) Trusted(v *catalogv1.Volume) []Report {
	recorded := func(r Report) bool { return record.Replica(v, r.GetReplicaId()).GetServerId() == r.ServerID }
	list := slices.DeleteFunc(slices.Clone(s.Reports), func(r Report) bool { return r.Confined && !(recorded(r) && believable(v, r)) })
	slices.SortStableFunc(list, func(a, b Report) int {
		return cmp.Or(cmp.Compare(a.GetReplicaId(), b.GetReplicaId()),
			cmp.Compare(b.GetRosterGeneration(), a.GetRosterGeneration()), compareBool(recorded(b), recorded(a)))
	})
	return slices.CompactFunc(list, func(a, b Report) bool { return a.GetReplicaId() == b.GetReplicaId() })
}

// believable reports whether a confined server's report may change the record. Numbers near their limits would make the
// honest replicas implausible in the next recovery.
func believable(v *catalogv1.Volume, r Report) bool {
	const maxAdvance = 1 << 24
	near := func(n, recorded uint32) bool { return n < recorded+maxAdvance }
	return !record.BeingRemoved(record.Replica(v, r.GetReplicaId())) && r.GetSealedEpoch() < v.GetEpoch()+maxAdvance &&
		r.GetRosterGeneration() < maxGeneration/2 &&
		!slices.ContainsFunc(r.GetRosterReplicaIds(), func(id uint32) bool { return !near(id, v.GetNextReplicaId()) }) &&
		!slices.ContainsFunc(r.GetSnapshots(), func(s *argonv1.Snapshot) bool { return !near(s.GetId(), v.GetNextSnapshotId()) })
}

func (rs reportSet) has(id uint32) bool {
	return slices.ContainsFunc(rs, func(r Report) bool { return r.GetReplicaId() == id })
}

// generation returns the generation of the newest in-sync set that the record or a replica knows.
func (rs reportSet) generation(v *catalogv1.Volume) uint64 {
	newest := v.GetRecovery().GetGeneration()
	for _, r := range rs {
		newest = max(newest, r.GetRosterGeneration())
	}
	return newest
}

// recordIsCurrent reports whether no replica knows a newer in-sync set than the record.
func (rs reportSet) recordIsCurrent(v *catalogv1.Volume) bool {
	return rs.generation(v) == v.GetRecovery().GetGeneration()
}

// members returns the replicas that are known to belong to the newest in-sync set.
func (rs reportSet) members(v *catalogv1.Volume) reportSet {
	return slices.DeleteFunc(slices.Clone(rs), func(r Report) bool {
		if !rs.recordIsCurrent(v) {
			return r.GetRosterGeneration() != rs.generation(v)
		}
		recorded := record.Replica(v, r.GetReplicaId())
		return !record.InSync(recorded) || !sameLineage(recorded, r.FoundReplica)
	})
}

// current returns the members that are usable.
func (rs reportSet) current(v *catalogv1.Volume) reportSet {
	return slices.DeleteFunc(rs.members(v), func(r Report) bool { return !r.GetComplete() })
}

// missing returns the unreported replicas that may belong to a newer in-sync set than any report shows.
func (rs reportSet) missing(v *catalogv1.Volume) (ids []uint32) {
	for _, r := range rs.members(v) {
		ids = append(ids, r.GetRosterReplicaIds()...)
	}
	if rs.recordIsCurrent(v) {
		// The record knows better which of its replicas remain.
		ids = slices.DeleteFunc(ids, func(id uint32) bool { return id < v.GetNextReplicaId() })
		for _, r := range v.GetReplicas() {
			if !record.BeingRemoved(r) {
				ids = append(ids, r.GetId())
			}
		}
	}
	slices.Sort(ids)
	return slices.DeleteFunc(slices.Compact(ids), rs.has)
}

// compareCurrent orders the members of an in-sync set by the unflushed writes that they may have. If an earlier version
// wrote the replicas, they have no roster, and the epoch is the only sign that one of them is newer.
func compareCurrent(a, b Report) int {
	return cmp.Or(compareBool(b.GetRestarted(), a.GetRestarted()), cmp.Compare(a.GetSealedEpoch(), b.GetSealedEpoch()))
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}
