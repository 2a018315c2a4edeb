package backupjob

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file quiesces a subject and takes its snapshots.

const (
	quiesced        = argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_QUIESCED
	crashConsistent = argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_CRASH
)

// consistency describes the state of the data in a backup.
type consistency struct {
	level  argonv1.SnapshotConsistency
	detail string
}

// snapshot is a snapshot with its volume.
type snapshot struct {
	*argonv1.Snapshot
	volume *catalogv1.Volume
}

func (s snapshot) item() *argonv1.BackupItem {
	v := s.volume
	item := &argonv1.BackupItem{
		Type: record.ItemVolume, Name: v.GetMeta().GetName(), Medium: v.GetMedium(), Generation: s.GetGeneration(),
		Source: fmt.Sprintf("%s/%s/%d", v.GetMeta().GetId(), driver.StoreName(v), v.GetHistoryId()),
	}
	if v.GetCheckpointId() != "" {
		item.Type = record.ItemMemory
	}
	return item
}

// capture is a subject at the instant of its backup.
type capture struct {
	backupplan.Workload
	state      *catalog.State
	checkpoint *catalogv1.Checkpoint // nil without memory
	snapshots  []snapshot
	// files is the name of the subvolume snapshot of a share in CephFS.
	files       string
	consistency consistency
	// redefined is set if the definition has changed since the snapshots were taken.
	redefined bool
}

// time returns the time of the earliest snapshot, or now if there is none. A volume's primary reports that time, and
// retention would replace an old backup with a backdated one. The result is therefore not before the job's request.
func (c *capture) time(requested, now time.Time) *timestamppb.Timestamp {
	for _, s := range c.snapshots {
		if taken := s.GetCreated().AsTime(); taken.Before(now) {
			now = taken
		}
	}
	if now.Before(requested) {
		now = requested
	}
	return timestamppb.New(now)
}

// complete reports whether every volume has its snapshot, and all come from one run of takeSnapshots
// with the current definition.
func (c *capture) complete() bool {
	return c.consistency.level != 0 && !c.redefined &&
		!slices.ContainsFunc(c.snapshots, func(s snapshot) bool { return !record.Taken(s.Snapshot) || s.GetRemoving() })
}

// capture returns the snapshots of an earlier attempt if they are complete, and otherwise takes new ones.
func (j *job) capture(ctx context.Context) (*capture, error) {
	c, err := j.findCapture(ctx)
	if err != nil {
		return nil, err
	}
	// Checkpoints and CephFS snapshots are requested by the subject's name.
	ctx = resource.Pin(ctx, catalog.StoredAs(j.spec.GetSubject().GetKind()), c.Meta)
	if c.App.GetSubvolume() != nil {
		return c, j.snapshotFiles(ctx, c)
	}
	if c.complete() {
		return c, nil
	}
	for _, v := range c.Data() { // Do not quiesce the workload for snapshots that cannot be taken.
		if err := volumes.CheckSnapshotPossible(c.state, v, "for a backup"); err != nil {
			return nil, err
		}
	}
	j.meter.set("taking snapshots", 0, 0)
	if err := j.takeSnapshots(ctx); err != nil {
		return nil, err
	}
	if c, err = j.findCapture(ctx); err == nil && !c.complete() {
		err = resource.Errorf(resource.ReasonConflict, "%s changed while its snapshots were taken",
			record.FormatSubject(j.spec.GetSubject()))
	}
	return c, err
}

func (j *job) findCapture(ctx context.Context) (*capture, error) {
	st, err := j.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	own := st.BackupJobs.Get(j.id)
	c := &capture{state: st, consistency: consistency{own.GetConsistency(), own.GetConsistencyDetail()}}
	if c.Workload, err = backupplan.SourceOf(st, j.spec); err != nil {
		return nil, err
	}
	for _, cp := range workload.CheckpointsOf(st, c.Machine.GetMeta().GetId()) {
		if cp.GetBackupJobId() == j.id && workload.Unusable(st, cp) == "" {
			c.checkpoint, c.Workload = cp, backupplan.OfMachine(st, record.AsStarted(cp.GetMachine()))
			c.Volumes = append(c.Volumes, st.Volumes.Get(cp.GetMemoryVolumeId()))
		}
	}
	// A checkpoint has its own copy of the definition.
	c.redefined = c.checkpoint == nil && own.GetDefinitionVersion() != definitionVersion(st, c.Workload)
	for _, v := range c.Data() {
		s := record.Snapshot(v, c.checkpoint.GetSnapshots()[v.GetMeta().GetId()])
		if i := slices.IndexFunc(v.GetSnapshots(), j.owns); i >= 0 && s == nil {
			s = v.GetSnapshots()[i]
		}
		c.snapshots = append(c.snapshots, snapshot{s, v})
	}
	return c, c.Check()
}

func (j *job) owns(s *argonv1.Snapshot) bool { return s.GetBackupJobId() == j.id && !s.GetRemoving() }

// releaseSnapshots marks the job's snapshots and checkpoints for removal. After a successful backup, a
// snapshot in Ceph instead replaces the base for the next backup. The mirror needs no base, because
// its generation stamps outlive the snapshot.
func (j *job) releaseSnapshots(st *catalog.State, txn *catalog.Txn, succeeded bool) {
	w, _ := backupplan.SourceOf(st, j.spec)
	target := j.target.GetMeta().GetId()
	for _, v := range w.Volumes {
		if !slices.ContainsFunc(v.GetSnapshots(), j.owns) {
			continue
		}
		v = proto.CloneOf(v)
		v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool { return j.owns(s) && !record.Taken(s) })
		for _, s := range v.GetSnapshots() {
			switch keep := succeeded && record.External(v); {
			case keep && j.owns(s):
				s.BackupJobId, s.BackupTargetId = "", target
			case j.owns(s), keep && s.GetBackupTargetId() == target:
				s.Removing = v.GetRollbackTo() != s.GetId()
			}
		}
		txn.Put(v)
	}
	for c := range st.CheckpointsOf(w.Machine.GetMeta().GetId()) {
		if c.GetBackupJobId() == j.id {
			c = proto.CloneOf(c)
			c.State = argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING
			txn.Put(c)
		}
	}
}

// takeSnapshots replaces the job's snapshots, and records their consistency once all are taken.
func (j *job) takeSnapshots(ctx context.Context) error {
	var w backupplan.Workload
	err := j.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		w, err = backupplan.SourceOf(st, j.spec)
		j.releaseSnapshots(st, txn, false)
		return cmp.Or(err, j.edit(st, txn, func(r *argonv1.BackupJob) {
			r.Consistency, r.AfterHookDue = 0, len(w.App.GetSpec().GetBackupHooks().GetAfter()) > 0
			r.DefinitionVersion = definitionVersion(st, w)
		}))
	})
	if err != nil {
		return err
	}
	take := j.snapshotVolumes
	switch {
	case w.App.GetSpec().GetBackupHooks() != nil:
		take = j.snapshotWithHooks
	case record.ToSuspend(w.Machine):
		j.warnf("the machine is suspended: the backup has only its disks, and restores it stopped")
	case !j.spec.GetMemory():
	case record.Running(w.Machine) && hardware.Migratable(w.Spec()) && len(w.Data()) == len(w.Volumes):
		take = j.snapshotWithMemory
	default:
		j.warnf("the backup has no memory, because the machine is not running, has an excluded disk, " +
			"or has hardware whose state cannot be saved")
	}
	result, err := take(ctx, w)
	if err != nil {
		return err
	}
	return j.update(ctx, func(r *argonv1.BackupJob) {
		r.Consistency, r.ConsistencyDetail = result.level, oneLine(result.detail, maxTextBytes)
	})
}

func (j *job) snapshotWithMemory(ctx context.Context, w backupplan.Workload) (consistency, error) {
	c, err := machines.Service{Env: j.Env}.CheckpointForBackup(ctx, w.Meta.GetName(), j.id)
	if err == nil {
		err = j.snapshotGroup(ctx, []string{c.GetMemoryVolumeId()})
	}
	return consistency{crashConsistent, "the disks match the saved memory"}, err
}

// snapshotVolumes snapshots the volumes of each machine or instance at one instant, with its file
// systems frozen if possible.
func (j *job) snapshotVolumes(ctx context.Context, w backupplan.Workload) (consistency, error) {
	st := j.View.State()
	result, groups := consistency{quiesced, "no volume was in use"}, map[*catalogv1.Machine][]string{}
	for _, v := range w.Data() {
		user := volumes.MachineUsing(st, v)
		if groups[user] = append(groups[user], v.GetMeta().GetId()); resource.IsConnected(st, v) {
			result = consistency{crashConsistent, "a client was connected to the volume"}
		}
	}
	for user, ids := range groups {
		freezeErr, err := j.freezer.WithFrozen(ctx, j.Env, user, func() error { return j.snapshotGroup(ctx, ids) })
		after := j.View.State().Machines.Get(user.GetMeta().GetId())
		switch {
		case err != nil:
			return result, err
		case !record.Active(user) && !record.Active(after) && !record.ToSuspend(user):
		case freezeErr != nil:
			result = consistency{crashConsistent, freezeErr.Error()}
		case after.GetAssignment().GetEpoch() != user.GetAssignment().GetEpoch():
			result = consistency{crashConsistent, "the machine moved or restarted while it was frozen"}
		case result.level == quiesced:
			result.detail = "the file systems were frozen"
		}
	}
	return result, nil
}

// snapshotGroup snapshots volumes at one instant.
func (j *job) snapshotGroup(ctx context.Context, volumeIDs []string) error {
	group := catalog.NewID()
	template := &argonv1.Snapshot{Name: "backup-" + strings.ToLower(group), Created: timestamppb.New(j.Now()), BackupJobId: j.id}
	if len(volumeIDs) > 1 {
		template.Group, template.GroupSize = group, uint32(len(volumeIDs))
	}
	var ids map[string]uint32
	err := j.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		var members []*catalogv1.Volume
		for _, id := range volumeIDs {
			if members = append(members, st.Volumes.Get(id)); !st.Volumes.Has(id) {
				return resource.Errorf(resource.ReasonConflict, "a volume was removed before its snapshot was taken")
			}
		}
		ids, err = volumes.PlanSnapshots(st, txn, members, template)
		if err != nil {
			return err
		}
		return j.edit(st, txn, nil)
	})
	if err == nil {
		_, err = volumes.AwaitSnapshots(ctx, j.Env, ids, template.GetName())
	}
	return err
}
