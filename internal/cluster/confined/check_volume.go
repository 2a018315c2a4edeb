package confined

import (
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	device "github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/restore"
)

const (
	creating  = argonv1.ReplicaState_REPLICA_STATE_CREATING
	inSync    = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	outOfSync = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC

	// maxSnapshotReplicas bounds the replica IDs that a snapshot lists.
	maxSnapshotReplicas = 1024
)

// volume validates a confined server's update to a volume record. The server may update its own
// replicas, attach the volumes that it was given, and act as their primary. It may not add or move
// replicas, or change a volume's base or settings.
func (c checker) volume(was, is, next *catalogv1.Volume) error {
	if was.GetRecovery() != nil && !was.GetRemoving() {
		return denied("change a volume that %s", record.AwaitsRecovery)
	}
	c.ownReplicas(was, is, next)
	switch a := was.GetAttachment(); {
	case is.GetEpoch() != was.GetEpoch():
		if err := c.attach(was, is, next); err != nil {
			return err
		}
	case a.GetServerId() == c.caller:
		primary(was, is, next)
		restoreProgress(is, next)
		c.addSnapshot(was, is, next)
	case record.ForMaintenance(a) && is.GetAttachment().GetRequestedBy() == c.caller:
		if c.machineUsing(was) != nil || c.mayAttachWithoutMachine(was) {
			next.Attachment.RequestedBy = c.caller
		}
	}
	if cp := c.st.Checkpoints.Get(c.machineUsing(was).GetRun().GetResume().GetCheckpointId()); is.GetRollbackTo() != 0 &&
		is.GetRollbackTo() == cp.GetSnapshots()[was.GetMeta().GetId()] {
		next.RollbackTo = is.GetRollbackTo()
	}
	for _, r := range is.GetReplicas() {
		if len(r.GetReason())+len(r.GetDisk()) > maxText {
			return denied("store more than %d bytes of text in replica %d", maxText, r.GetId())
		}
	}
	return nil
}

// machineUsing returns the caller's machine that has the volume as a disk, or nil.
func (c checker) machineUsing(v *catalogv1.Volume) *catalogv1.Machine {
	for m := range c.st.MachinesOf(v.GetMeta().GetId()) {
		if c.runs(m) {
			return m
		}
	}
	return nil
}

// mayAttachWithoutMachine reports whether the calling server may attach a volume that it does not
// need as a machine's disk. It may do so if the volume holds the saved memory of one of its
// machines.
//
// The server may also attach the volume for a resync, snapshot or scrub. In that case the server
// must be the volume's primary or have an in-sync replica, and the volume must not be in use by a
// machine on another server. It may always repeat its own attachment without a machine, which is how it clears an abandoned one.
func (c checker) mayAttachWithoutMachine(v *catalogv1.Volume) bool {
	if cp := c.st.Checkpoints.Get(v.GetCheckpointId()); cp != nil && c.st.UsesCheckpoint(c.caller, cp) {
		return true
	}
	if a := v.GetAttachment(); a.GetServerId() == c.caller && a.GetMachineId() == "" {
		return true
	}
	for m := range c.st.MachinesOf(v.GetMeta().GetId()) {
		if m.GetAssignment().GetServerId() != "" && !c.runs(m) {
			return false
		}
	}
	return v.GetAttachment().GetServerId() == c.caller ||
		slices.ContainsFunc(record.InSyncSet(v), func(r *argonv1.Replica) bool { return r.GetServerId() == c.caller })
}

// attach validates an update that makes the calling server the volume's primary and increments the
// volume's epoch.
func (c checker) attach(was, is, next *catalogv1.Volume) error {
	old, machineID := was.GetAttachment(), is.GetAttachment().GetMachineId()
	m := c.st.Machines.Get(machineID)
	forMachine := c.runs(m) && slices.Contains(m.GetSpec().GetVolumeIds(), was.GetMeta().GetId())
	if was.GetRemoving() || record.External(was) || !forMachine && (machineID != "" || !c.mayAttachWithoutMachine(was)) {
		return denied("attach a volume that is not assigned to this server")
	}
	inUse := old != nil && old.GetServerId() != c.caller && c.st.Leases.Has(old.GetServerId())
	if inUse && (!forMachine || old.GetMachineId() != machineID && !record.Revocable(old, c.st.Servers.Get(old.GetServerId()))) {
		return denied("take over a volume from server %s, which is alive", old.GetServerId())
	}
	next.Epoch, next.Clean = was.GetEpoch()+1, false
	next.Attachment = &argonv1.Attachment{ServerId: c.caller, MachineId: machineID, Since: is.GetAttachment().GetSince()}
	if driver.Of(was).Generations {
		if next.Generation++; record.Clean(was) {
			next.EqualBefore = next.Generation
		}
	}
	return nil
}

// primary allows the changes that a volume's primary makes to the volume's record (see
// mirror.Apply).
func primary(was, is, next *catalogv1.Volume) {
	if is.GetAttachment() == nil {
		next.Attachment, next.Clean = nil, is.GetClean()
	} else {
		next.Attachment.Connected = is.GetAttachment().GetConnected()
	}
	next.Generation, next.EqualBefore = raised(was.Generation, is.Generation), raised(was.EqualBefore, is.EqualBefore)
	if device.ValidSize(is.SizeBytes) {
		next.SizeBytes = max(was.SizeBytes, min(is.SizeBytes, was.DesiredSizeBytes))
	}
	if is.GetDesiredSizeBytes() == 0 && next.DesiredSizeBytes <= next.SizeBytes {
		next.DesiredSizeBytes = 0
	}
	if is.GetRollbackTo() == 0 {
		next.RollbackTo = 0
	}
	if s := is.GetScrub(); s.GetFinished() > was.GetScrub().GetFinished() {
		finished := raised(was.GetScrub().GetFinished(), s.Finished)
		next.Scrub = &argonv1.Scrub{
			Requested: max(was.GetScrub().GetRequested(), finished), Finished: finished, FinishedAt: s.FinishedAt,
			Regions: s.Regions, Repaired: s.Repaired, Unresolved: s.Unresolved, Lost: s.Lost,
		}
	}
	next.DamagedRanges = nil
	for _, d := range is.GetDamagedRanges()[:min(len(is.GetDamagedRanges()), record.MaxDamagedRanges)] {
		start, end := min(d.GetStart(), next.SizeBytes), min(d.GetEnd(), next.SizeBytes)
		next.DamagedRanges = append(next.DamagedRanges, &argonv1.DamagedRange{SnapshotId: d.GetSnapshotId(), Start: start, End: end})
	}
	if is.GetHistoryId() == next.GetGeneration() {
		next.HistoryId = is.GetHistoryId()
	}
	for _, r := range next.GetReplicas() {
		if to := record.Replica(is, r.GetId()); !record.BeingRemoved(r) && (to.GetState() == inSync || to.GetState() == outOfSync) {
			r.State, r.Reason, r.Since, r.Incarnation = to.State, to.Reason, to.Since, to.Incarnation
			r.EqualBefore, r.CopiedTo, r.CopiedBase, r.Based = to.EqualBefore, to.CopiedTo, to.CopiedBase, r.Based && to.Based
		}
	}
	for _, s := range next.GetSnapshots() {
		to := record.Snapshot(is, s.GetId())
		if !record.Taken(to) || len(to.GetReplicaIds()) > maxSnapshotReplicas {
			continue
		}
		if !record.Taken(s) && device.ValidSize(to.SizeBytes) {
			s.State, s.SizeBytes, s.Created = to.State, min(to.SizeBytes, next.SizeBytes), to.Created
			s.Generation = min(to.Generation, next.Generation) // Incremental backups would miss the writes below a higher one.
		}
		s.ReplicaIds = to.ReplicaIds
	}
}

// raised returns the value that a counter may take if a server asks for is. A counter can jump, for example to a time in
// nanoseconds, but not so far that it could wrap around.
func raised(was, is uint64) uint64 {
	const maxJump, maxStep = 1 << 62, 1 << 16
	return max(was, min(is, max(maxJump, was+maxStep)))
}

// restoreProgress lets the primary report on a restore, or finish it. The primary must not choose the
// blob, because the record entitles it to read that blob.
func restoreProgress(is, next *catalogv1.Volume) {
	r, to := next.GetRestore(), is.GetRestore()
	if r == nil || len(to.GetFilled()) > restore.MaxFilledBytes || len(to.GetProblem()) > restore.MaxProblemBytes ||
		len(is.GetLostRanges()) > restore.MaxLostRanges {
		return
	}
	r.Filled, r.DoneBytes, r.Problem, r.Damaged = to.GetFilled(), to.GetDoneBytes(), to.GetProblem(), to.GetDamaged()
	next.LostRanges = nil
	for _, lost := range is.GetLostRanges() {
		next.LostRanges = append(next.LostRanges, &argonv1.ByteRange{Start: lost.GetStart(), End: lost.GetEnd()})
	}
	if to == nil {
		next.Restore = nil
	}
}

// addSnapshot validates an update that adds a snapshot to a volume. The primary may request one
// snapshot for each checkpoint that it is taking.
func (c checker) addSnapshot(was, is, next *catalogv1.Volume) {
	if len(is.GetSnapshots()) != len(was.GetSnapshots())+1 {
		return
	}
	s := is.GetSnapshots()[len(was.GetSnapshots())]
	cp := c.st.Checkpoints.Get(s.GetGroup())
	taking := cp.GetState() == checkpointTaking && cp.GetServerId() == c.caller && cp.GetMachineId() == was.GetAttachment().GetMachineId()
	again := slices.ContainsFunc(was.GetSnapshots(), func(old *argonv1.Snapshot) bool { return old.GetGroup() == s.GetGroup() })
	wellFormed := s.GetId() == max(was.GetNextSnapshotId(), 1) && s.GetName() == "checkpoint-"+strings.ToLower(s.GetGroup()) &&
		s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING && checkReport(s, maxText) == nil
	// The size counts toward the project's quota, unless the snapshot is temporary. Backups decide about the snapshots that name them.
	harmless := s.GetSizeBytes() == was.GetSizeBytes() && s.GetTemporaryFor() == nil && s.GetBackupJobId()+s.GetBackupTargetId() == ""
	if taking && !again && wellFormed && harmless && was.GetRestore() == nil {
		next.Snapshots, next.NextSnapshotId = append(next.Snapshots, s), s.GetId()+1
	}
}

// ownReplicas validates a server's updates to the replicas that the controller has placed on that
// server. The server may create these replicas, mark them out of sync and delete them. Once a
// volume has been attached, only its primary may add a replica to the in-sync set.
func (c checker) ownReplicas(was, is, next *catalogv1.Volume) {
	next.Replicas = slices.DeleteFunc(next.Replicas, func(r *argonv1.Replica) bool {
		return r.GetServerId() == c.caller && record.BeingRemoved(r) && record.Replica(is, r.GetId()) == nil
	})
	for _, r := range next.GetReplicas() {
		to := record.Replica(is, r.GetId())
		if to == nil || r.GetServerId() != c.caller {
			continue
		}
		r.Reason, r.Based = to.Reason, r.Based && to.Based
		if record.InSync(r) && record.ScrubPending(is) && driver.Of(was).Scrub {
			record.RequestScrub(next)
		}
		switch from := r.GetState(); {
		case from == creating && (to.State == creating || to.State == outOfSync || to.State == inSync && record.Unwritten(was)):
			r.State, r.Since, r.Disk, r.Incarnation, r.EqualBefore = to.State, to.Since, to.Disk, to.Incarnation, to.EqualBefore
			r.Based = to.Based && was.GetBase() != nil
		case from == inSync && to.State == outOfSync && was.GetAttachment() == nil && len(record.InSyncSet(next)) > 1:
			r.State, r.Since = to.State, to.Since
		}
	}
}

// image validates a server's update to an image record. The server may report on its own copy of
// the image. It may also add a copy if one of its replicas needs the image.
func (c checker) image(was, is, next *catalogv1.Image) error {
	own := func(i *argonv1.ImageCopy) bool { return i.GetServerId() == c.caller }
	requested := slices.IndexFunc(is.GetCopies(), own)
	if requested < 0 {
		return nil
	}
	if i := slices.IndexFunc(next.GetCopies(), own); i >= 0 {
		from, to := is.Copies[requested], next.Copies[i]
		to.Ready, to.CopiedBytes, to.CheckedBytes = from.Ready, from.CopiedBytes, from.CheckedBytes
		return nil
	}
	for v := range c.st.VolumesOn(c.caller) {
		if v.GetBase().GetImageId() == was.GetMeta().GetId() {
			next.Copies = append(next.Copies, &argonv1.ImageCopy{ServerId: c.caller})
			return nil
		}
	}
	return denied("copy an image that no volume on this server is based on")
}
