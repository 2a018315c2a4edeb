package replica

import (
	"maps"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// This file lets replicas describe themselves, for a catalog that may be older than they are (D3).

// storeRoster durably stores the roster. It does not flush any data.
func (s *Session) storeRoster(roster wire.Roster) error {
	return s.do(func(r *Replica) error {
		err := r.files.Update(func(sb *layer.Superblock) { sb.Roster, sb.RosterIncarnation = roster, sb.Incarnation })
		return r.classifyError("store the roster", err)
	})
}

// Describe returns what a superblock says about its replica.
func Describe(sb layer.Superblock) *argonv1.FoundReplica {
	found := &argonv1.FoundReplica{
		VolumeId: sb.VolumeID, ReplicaId: sb.ReplicaID, SealedEpoch: sb.SealedEpoch, Incarnation: sb.Incarnation,
		SizeBytes: sb.Size, Based: sb.Base != layer.BaseRef{}, Clean: sb.Clean,
		Complete:         sb.Health == wire.Good && sb.Generation != layer.Unknown,
		Restarted:        sb.Incarnation != sb.RosterIncarnation,
		RosterGeneration: sb.Roster.Generation, RosterReplicaIds: sb.Roster.IDs(), RollbackTo: sb.Roster.RollbackTo,
	}
	for _, l := range sb.Layers {
		if l.Snapshot != 0 {
			found.SnapshotIds = append(found.SnapshotIds, l.Snapshot)
			found.Snapshots = append(found.Snapshots, &argonv1.Snapshot{
				Id: l.Snapshot, Generation: l.Generation, SizeBytes: l.Size, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY,
			})
		}
	}
	return found
}

// Report describes the replica. It flushes a replica that has no primary, so that the reported snapshots are durable.
func (r *Replica) Report() *argonv1.FoundReplica {
	r.ops.RLock()
	defer r.ops.RUnlock()
	if r.current == nil && !r.closed && !r.files.Superblock().Clean {
		_ = r.sync() // A failure marks the replica as failed.
	}
	found := Describe(r.files.Superblock())
	found.Complete = found.GetComplete() && !r.failed.Load()
	// Snapshots are taken one at a time, and only a finished one can have clones.
	if n := len(found.GetSnapshots()); n > 0 && found.GetRestarted() {
		if newest := found.GetSnapshots()[n-1]; !r.store.usedAsBase(found.GetVolumeId(), newest.GetId()) {
			newest.State = argonv1.SnapshotState_SNAPSHOT_STATE_CREATING
		}
	}
	return found
}

// Report describes the replicas on all disks that respond. It also returns the names of those disks, and the IDs of the
// volumes whose replicas could not be opened.
func (d *Disks) Report() (found []*argonv1.FoundReplica, disks, unreadable []string) {
	d.mu.Lock()
	stores := maps.Clone(d.stores)
	d.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(stores)) {
		if chans.IsClosed(stores[name].suspension()) {
			continue
		}
		disks, unreadable = append(disks, name), append(unreadable, stores[name].unreadableVolumes()...)
		for _, r := range stores[name].all() {
			report := r.Report()
			report.Disk = name
			found = append(found, report)
		}
	}
	return found, disks, unreadable
}

func (s *Store) unreadableVolumes() (ids []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k := range s.unreadable {
		ids = append(ids, k.volumeID)
	}
	return ids
}
