package driver

import (
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file decides which replicas must leave their server or disk.

// evacuationSource returns the ID of the server whose replicas are being evacuated, if that
// evacuation is the only reason that a volume needs new replicas. Otherwise it returns "". The
// slice argument lists the existing replicas that do not count towards the desired number. The last
// argument is the number of new replicas needed.
func (p Pass) evacuationSource(v *catalogv1.Volume, given []*argonv1.Replica, missing int) (serverID string) {
	if len(given) < missing || slices.ContainsFunc(given, func(r *argonv1.Replica) bool {
		return !p.mustEvacuate(v, r) || !record.InSync(r) || !p.working(r)
	}) {
		return ""
	}
	return given[0].GetServerId()
}

// mustEvacuate reports whether a replica must leave its server or its disk.
func (p Pass) mustEvacuate(v *catalogv1.Volume, r *argonv1.Replica) bool {
	s := p.State.Servers.Get(r.GetServerId())
	return Evacuated(s) || record.Misplaced(s, v, r)
}

// working reports whether a replica's server is alive and can read it.
func (p Pass) working(r *argonv1.Replica) bool {
	return alive(p.State, r.GetServerId()) && !record.Unreadable(p.State.Servers.Get(r.GetServerId()), r)
}

// HasSpare reports whether a replica other than r is in sync, and its server is alive and can read it.
func HasSpare(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) bool {
	return slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
		return o != r && record.InSync(o) && Pass{State: st}.working(o)
	})
}

// Evacuated reports whether replicas and image copies must be moved off a server. They must if the
// server is being drained with the evacuate option, or if it lacks the store role.
func Evacuated(s *argonv1.Server) bool {
	return s.GetDrain().GetEvacuate() || record.LacksRole(s, record.RoleStore)
}

// ReplacementCopies iterates over the resyncs that move replicas of v off a server or disk. For
// each resync, it yields the source server and the target server. It omits resyncs whose target is
// unavailable.
func ReplacementCopies(st *catalog.State, v *catalogv1.Volume) iter.Seq2[string, string] {
	p := Pass{State: st}
	return func(yield func(from, to string) bool) {
		i := slices.IndexFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
			return record.InSync(r) && (r.GetMoving() || p.mustEvacuate(v, r))
		})
		for _, r := range v.GetReplicas() {
			if i >= 0 && !record.InSync(r) && !record.BeingRemoved(r) && p.working(r) && !p.mustEvacuate(v, r) {
				if !yield(v.GetReplicas()[i].GetServerId(), r.GetServerId()) {
					return
				}
			}
		}
	}
}
