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
	"github.com/argon-cluster/argon/internal/volume/ceph/rbd"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/restore"
)

const (
	// maxGeneration is the limit up to which a disaster recovery raises a volume's generation. The
	// limit prevents a forged generation from causing an overflow.
	maxGeneration = 1 << 63
	// volumesPerTxn is the number of volume records that a recovery writes in one transaction.
	volumesPerTxn = 100
)

// restoredGeneration returns the generation to give a volume that is restored from a catalog
// backup. The result is higher than any generation that the volume has used since the backup. It is
// also at least the current time in microseconds, so that it exceeds the generations used after
// earlier restores of the same backup (docs/decisions/0072).
func restoredGeneration(saved uint64, now time.Time) uint64 {
	if saved >= maxGeneration {
		return saved
	}
	return max(saved+record.RestoreGap, uint64(max(now.UnixMicro(), 0)))
}

// markUnclean clears the Clean flag of a restored volume record. The flag says that all replicas
// are identical, but a replica may have missed writes since the backup.
//
// With the flag cleared, the next attachment picks one replica as the source and resyncs the
// others. It copies the data written since the equal-before generation in the backup. With the flag
// set, the attachment would raise the equal-before generation above all stamps, and differences
// between the replicas would never be repaired.
func markUnclean(v *catalogv1.Volume) {
	if len(v.GetReplicas()) < 2 || !record.AnyInSync(v) {
		return
	}
	v.Clean = false
	if v.GetEpoch() == 0 { // A volume at epoch 0 always counts as cleanly detached, so advance it to epoch 1.
		v.Epoch, v.Generation, v.EqualBefore = 1, max(v.GetGeneration(), mirror.FirstGeneration), mirror.FirstGeneration
	}
}

// distrustStoreState accounts for what may have happened in Ceph since the backup: other clients may
// have opened the volume's image, and the target of a move may no longer be blank.
func distrustStoreState(v *catalogv1.Volume) {
	if i := record.RBDImage(v); i != nil {
		i.Client = rbd.UnknownClient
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

// restoreLosses describes the restores from backups that the recovery ends.
func (r *Recovery) restoreLosses() (lines []string) {
	const advice = ": its restore from a backup does not resume; if it had not finished, restore the backup again"
	for _, v := range byName(&r.State.Volumes) {
		if v.GetRestore() != nil {
			lines = append(lines, "volume "+v.GetMeta().GetName()+advice)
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

// advanceGenerations raises the generation of every volume in the restored catalog, and calls
// markUnclean on each volume.
//
// A replica may have regions whose stamp is newer than the generation in the backup, even within
// the same epoch. A write with an older generation would not update such a stamp. Resyncs and
// backups could then not determine when the region was written.
func (r *Recovery) advanceGenerations(ctx context.Context, store *catalog.Store) error {
	now := r.opts.Now()
	for batch := range slices.Chunk(byName(&r.State.Volumes), volumesPerTxn) {
		txn := store.Txn()
		for _, saved := range batch {
			v, err := store.Volumes.Get(ctx, saved.GetMeta().GetId())
			if err != nil {
				return fmt.Errorf("advance the generation of volume %s: %w", saved.GetMeta().GetName(), err)
			}
			markUnclean(v)
			distrustStoreState(v)
			abortRestore(v)
			v.Generation = restoredGeneration(v.GetGeneration(), now)
			v.HistoryId = v.GetGeneration()
			txn.Put(v)
		}
		if err := txn.Commit(ctx); err != nil {
			return fmt.Errorf("advance the generations of volumes: %w", err)
		}
	}
	return nil
}
