package controller

import (
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file maintains the snapshots and bases of volumes and schedules scrubs.

// planSnapshots removes deleted replicas from the snapshot records. It drops snapshots that no
// replica holds, and snapshots marked for removal once no clone depends on them.
func (p *Planner) planSnapshots(v *argonv1.Volume) []*argonv1.Event {
	var events []*argonv1.Event
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		if !record.Taken(s) {
			return false
		}
		s.ReplicaIds = slices.DeleteFunc(s.ReplicaIds, func(id uint32) bool {
			return !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return r.GetId() == id })
		})
		switch {
		case len(s.GetReplicaIds()) == 0:
			events = append(events, p.loseSnapshot(v, s))
			return true
		case s.GetRemoving() && len(placement.Clones(p.st, v.GetMeta().GetId(), s.GetId())) == 0:
			events = append(events, record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "snapshot-removed",
				fmt.Sprintf("snapshot %s removed: no volume depends on it", s.GetName())))
			return true
		}
		return false
	})
	return events
}

// loseSnapshot returns the event for a snapshot that was lost with its last replica, and cancels a
// pending rollback to it.
func (p *Planner) loseSnapshot(v *argonv1.Volume, s *argonv1.Snapshot) *argonv1.Event {
	message := fmt.Sprintf("snapshot %s lost: all replicas that held it are gone", s.GetName())
	if v.GetRollbackTo() == s.GetId() {
		v.RollbackTo = 0
		message += "; the pending rollback to it was canceled and the volume keeps its current data"
	}
	return record.VolumeEvent(v, argonv1.Severity_SEVERITY_ERROR, "snapshot-lost", message)
}

// hasDependents reports whether a replica must stay even if its volume does not need it: a clone's
// replica on the same server reads from it, or it holds the only copy of a snapshot.
func (p *Planner) hasDependents(v *argonv1.Volume, r *argonv1.Replica) bool {
	if placement.ParentNeeded(p.st, v.GetMeta().GetId(), r) {
		return true
	}
	return slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool {
		if !slices.Contains(s.GetReplicaIds(), r.GetId()) {
			return false
		}
		return !slices.ContainsFunc(v.GetReplicas(), func(o *argonv1.Replica) bool {
			return o.GetId() != r.GetId() && !record.BeingRemoved(o) && slices.Contains(s.GetReplicaIds(), o.GetId())
		})
	})
}

// dropUnusedBase clears a volume's base once no replica reads from it. If the volume has never been
// attached, a new replica would be created from the base and assumed to be in sync, which is wrong
// once the base is gone. Such a volume is therefore marked as previously attached, so that new
// replicas are resynced instead.
func (p *Planner) dropUnusedBase(v *argonv1.Volume) {
	if !baseUnused(v) {
		return
	}
	v.Base = nil
	if v.GetEpoch() == 0 {
		v.Epoch, v.Clean = 1, true
	}
}

func baseUnused(v *argonv1.Volume) bool {
	return v.GetBase() != nil && record.AnyInSync(v) && !slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return record.CreatedFromBase(v, r) || r.GetBased() && !record.BeingRemoved(r)
	})
}

// scrub requests a scrub of a volume that is due for one. Volumes are scrubbed one at a time.
func (p *Planner) scrub(v *argonv1.Volume) {
	if !p.scrubDue(v) {
		return
	}
	if p.scrubbing {
		p.scrubQueue.Insert(v.GetMeta().GetId())
		return
	}
	if v.Scrub == nil {
		v.Scrub = &argonv1.Scrub{}
	}
	v.Scrub.Requested++
	p.scrubbing = true
}

// scrubDue reports whether a volume is due for a scrub. It also removes the volume from the scrub
// queue.
func (p *Planner) scrubDue(v *argonv1.Volume) bool {
	settings := p.st.Cluster.GetSettings()
	p.scrubQueue.Delete(v.GetMeta().GetId())
	if settings.GetScrubOff() || v.GetEpoch() == 0 || !driver.Of(v).Scrub || record.ScrubPending(v) || !scrubbable(p.st, v) {
		return false
	}
	last := v.GetScrub().GetFinishedAt()
	if last == nil {
		last = v.GetMeta().GetCreated()
	}
	return p.due(last, record.ScrubInterval(settings))
}

// scrubbable reports whether the volume could be attached, which a scrub requires.
func scrubbable(st *catalog.State, v *argonv1.Volume) bool {
	return !v.GetRemoving() && slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return record.InSync(r) && placement.Alive(st, r.GetServerId())
	})
}
