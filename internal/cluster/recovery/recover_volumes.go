package recovery

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/restore"
)

// volumesPerTxn is the number of volume records that a recovery writes in one transaction.
const volumesPerTxn = 100

// distrustStoreState accounts for what may have happened in Ceph since the backup: other clients may
// have opened the volume's image, and the target of a move may no longer be blank.
func distrustStoreState(v *catalogv1.Volume) {
	if i := record.RBDImage(v); i != nil {
		i.Client = driver.UnknownClient
	}
	if m := v.GetMove(); m != nil {
		m.Attempt = max(m.GetAttempt(), 1)
	}
}

// abortRestore ends a volume's restore from a backup. The restore may have finished after the catalog
// was saved, and a workload may have written to the volume, which must be neither filled nor removed.
func abortRestore(v *catalogv1.Volume) {
	if v.BackupJobId = ""; v.GetRestore() != nil {
		restore.Abort(v)
	}
}

// keepRestoredShares does for shares in CephFS what abortRestore does for volumes.
func (r *Recovery) keepRestoredShares(ctx context.Context, store *catalog.Store) error {
	for id, saved := range r.State.Apps.All() {
		if saved.GetSubvolume().GetBackupJobId() == "" {
			continue
		}
		_, err := store.Apps.Update(ctx, id, func(app *catalogv1.App) error {
			app.Subvolume.BackupJobId = ""
			return nil
		})
		if err != nil {
			return fmt.Errorf("end the restore of share %s: %w", saved.GetMeta().GetName(), err)
		}
	}
	return nil
}

// restoreLosses describes the restores, imports and rollbacks that the recovery ends.
func (r *Recovery) restoreLosses() (lines []string) {
	const advice = ": its restore from a backup does not resume; if it had not finished, restore the backup again"
	for _, v := range byName(&r.State.Volumes) {
		if v.GetRestore() != nil {
			lines = append(lines, "volume "+v.GetMeta().GetName()+advice)
		}
		if v.GetTemporaryFor() != nil {
			lines = append(lines, "volume "+v.GetMeta().GetName()+": it was being imported; if that had not finished, remove it")
		}
		if record.External(v) && v.GetRollbackTo() != 0 {
			lines = append(lines, "volume "+v.GetMeta().GetName()+": it was being rolled back; if that had not finished, repeat it")
		}
	}
	for _, app := range byName(&r.State.Apps) {
		if app.GetSubvolume().GetBackupJobId() != "" {
			lines = append(lines, "share "+app.GetMeta().GetName()+advice)
		}
	}
	return lines
}

// failRestoreJobs keeps restore jobs from running a second time, which could replace newer data.
func (r *Recovery) failRestoreJobs(ctx context.Context, store *catalog.Store) error {
	for id, saved := range r.State.BackupJobs.All() {
		if !record.JobActive(saved) || saved.GetType() != record.JobRestore && saved.GetType() != record.JobRecover {
			continue
		}
		_, err := store.BackupJobs.Update(ctx, id, func(j *argonv1.BackupJob) error {
			j.State, j.Result, j.Ended = record.JobFailed, "the cluster was recovered from an older catalog", timestamppb.New(r.opts.Now())
			return nil
		})
		if err != nil {
			return fmt.Errorf("end restore job %s: %w", id, err)
		}
	}
	return nil
}

// distrustVolume keeps a restored record from destroying newer data.
func distrustVolume(v *catalogv1.Volume, now time.Time) {
	distrustStoreState(v)
	abortRestore(v)
	v.TemporaryFor = nil // The import may have finished.
	if record.External(v) {
		v.RollbackTo = 0
	}
	mirror.BeginRecovery(v)
	mirror.StartHistory(v, now)
}

// distrustVolumes calls distrustVolume for every volume in the restored catalog.
func (r *Recovery) distrustVolumes(ctx context.Context, store *catalog.Store) error {
	now := r.opts.Now()
	for batch := range slices.Chunk(byName(&r.State.Volumes), volumesPerTxn) {
		txn := store.Txn()
		for _, saved := range batch {
			v, err := store.Volumes.Get(ctx, saved.GetMeta().GetId())
			if err != nil {
				return fmt.Errorf("read volume %s: %w", saved.GetMeta().GetName(), err)
			}
			distrustVolume(v, now)
			txn.Put(v)
		}
		if err := txn.Commit(ctx); err != nil {
			return fmt.Errorf("mark volumes for recovery: %w", err)
		}
	}
	return nil
}

// cancelDiskRemovals keeps the added disks that were being removed. They may hold newer replicas, so only a new
// request may give them up.
func (r *Recovery) cancelDiskRemovals(ctx context.Context, store *catalog.Store) error {
	leaving := func(d *argonv1.Disk) bool { return d.GetLeaving() && d.GetName() != "" }
	for id, saved := range r.State.Servers.All() {
		if !slices.ContainsFunc(saved.GetDisks(), leaving) {
			continue
		}
		_, err := store.Servers.Update(ctx, id, func(s *argonv1.Server) error {
			for _, d := range s.GetDisks() {
				d.Leaving = d.GetLeaving() && !leaving(d)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("cancel the removal of disks from server %s: %w", saved.GetMeta().GetName(), err)
		}
	}
	return nil
}
