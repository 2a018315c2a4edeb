package backupjob

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

const (
	// A prune waits this long for running backups before it leaves the unused chunks to the next one.
	manualPruneWait, scheduledPruneWait = 30 * time.Second, 6 * time.Hour
	// inventoryGrace is how long scheduled prunes wait for the manifests that a new inventory may have missed.
	inventoryGrace = 7 * 24 * time.Hour
	// maxDamagedIDs bounds the size of a target's record.
	maxDamagedIDs = 10_000
	// rotateAbove is the number of chunks, about 10 GiB, up to which every verification downloads a whole target.
	rotateAbove = 10_000
)

// verify checks the backups in the job's entries, or all backups.
func (j *job) verify(ctx context.Context) (string, error) {
	var ids []string
	for _, e := range j.spec.GetEntries() {
		ids = append(ids, e.GetBackupId())
	}
	result, err := j.checkBackups(ctx, ids)
	if err != nil {
		return "", j.targetError(err)
	}
	if result.RecordErr != nil {
		j.warnf("later backups may inherit the damage, because it could not be recorded in the repository: %v", result.RecordErr)
	}
	damaged := slices.Sorted(maps.Keys(result.Damaged))
	for _, id := range damaged {
		j.warnf("backup %s: %v", id, result.Damaged[id])
	}
	err = j.updateTarget(ctx, func(t *catalogv1.BackupTarget) {
		if backups.ForgetDamage(t, ids...); len(ids) == 0 {
			t.DamagedBackupIds = nil
			t.Verifications++
		}
		addDamaged(t, damaged)
	})
	if len(damaged) > 0 {
		err = fmt.Errorf("found damage in %d of %s: the next backup uploads the damaged chunks again if the source still has their data",
			len(damaged), english.Plural(result.Backups, "backup", ""))
	}
	subject := english.Plural(result.Backups, "backup is", "backups are")
	if result.Parts > 1 {
		return fmt.Sprintf("%s complete, and part %d of %d of the data is intact", subject, result.Part+1, result.Parts), err
	}
	return subject + " intact", err
}

// checkBackups verifies the given backups or, if there are none, the whole target.
func (j *job) checkBackups(ctx context.Context, ids []string) (repo.VerifyResult, error) {
	o := repo.VerifyOptions{IDs: ids, Progress: func(done, total int64) { j.meter.set("verifying", done, total) }}
	if len(ids) == 0 && !j.spec.GetFull() {
		o.RotateAbove, o.Round = rotateAbove, j.target.GetVerifications()
	}
	j.expectRecentBackups(ctx)
	return j.repo.Verify(ctx, o)
}

// expectRecentBackups checks the repository's inventory against this cluster's recent backup jobs.
func (j *job) expectRecentBackups(ctx context.Context) {
	if !backupplan.MayWrite(j.target) {
		return
	}
	var ids []string
	for done := range j.View.State().BackupJobs.Values() {
		here := done.GetTarget() == j.spec.GetTarget() && done.GetMeta().GetCreatedRevision() > j.target.GetMeta().GetCreatedRevision()
		recent := j.Now().Sub(done.GetEnded().AsTime()) < repo.RemovalMemory
		if here && recent && done.GetType() == record.JobBackup && done.GetState() == record.JobSucceeded {
			ids = append(ids, done.GetMeta().GetName())
		}
	}
	if err := j.repo.Expect(ctx, ids); err != nil {
		j.warnf("check for vanished backups: %v", err)
	}
}

func addDamaged(t *catalogv1.BackupTarget, ids []string) {
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(t.GetDamagedBackupIds(), ids))))
	t.DamagedBackupIds = all[max(0, len(all)-maxDamagedIDs):]
}

func (j *job) updateTarget(ctx context.Context, change func(*catalogv1.BackupTarget)) error {
	return j.retry(ctx, func(ctx context.Context) error { return backups.UpdateTarget(ctx, j.Env, j.target, change) })
}

// expired returns the IDs of the backups that the retention rules no longer keep. A backup job
// considers only the backups of its subject.
func (j *job) expired(ctx context.Context) ([]string, error) {
	all, _, err := j.repo.List(ctx)
	if err != nil {
		return nil, j.targetError(err)
	}
	st, err := j.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(b *argonv1.Backup) bool {
		own := b.GetSubject().GetKind() == j.spec.GetSubject().GetKind() && b.GetSubjectId() == j.spec.GetSubjectId()
		return j.spec.GetType() == record.JobBackup && !own
	})
	if t := st.BackupTargets.Get(j.target.GetMeta().GetId()); backupplan.MayDelete(t) {
		return backupplan.Expired(st, t, all, j.Now()), nil
	}
	return nil, nil
}

// applyRetention removes the expired backups of the job's subject.
func (j *job) applyRetention(ctx context.Context) error {
	ids, err := j.expired(ctx)
	for _, id := range ids {
		err = cmp.Or(err, j.repo.Remove(ctx, id))
	}
	if err != nil || len(ids) == 0 {
		return err
	}
	return j.updateTarget(ctx, func(t *catalogv1.BackupTarget) { backups.ForgetDamage(t, ids...) })
}

// hasEnded reports whether this cluster has a job with the given name that is no longer active.
func (j *job) hasEnded(name string) bool {
	other := j.View.State().BackupJobs.Get(strings.ToUpper(name)) // See backupplan.NewJob.
	return other != nil && !record.JobActive(other)
}

// prune removes all expired backups and deletes the unused chunks.
func (j *job) prune(ctx context.Context) (string, error) {
	expired, err := j.expired(ctx)
	if err != nil {
		return "", err
	}
	o := repo.PruneOptions{
		Remove: expired, DryRun: j.spec.GetDryRun(), Wait: manualPruneWait, JobEnded: j.hasEnded, Progress: j.meter.set,
	}
	if j.spec.GetStartedBy() == scheduler {
		o.Wait, o.InventoryGrace = scheduledPruneWait, inventoryGrace
	}
	result, err := j.repo.Prune(ctx, o)
	if err != nil {
		return "", j.targetError(err)
	}
	count, freed := english.Plural(len(expired), "backup", ""), humanize.IBytes(uint64(result.FreedBytes))
	if o.DryRun {
		for _, id := range expired {
			j.warnf("backup %s has expired", id)
		}
		return fmt.Sprintf("would remove %s and free up to %s", count, freed), nil
	}
	if result.NewInventory {
		j.warnf("kept %s of unused chunks, because the repository's inventory is new: "+
			"if all backups are listed, prune again to free them now", humanize.IBytes(uint64(result.DeferredBytes)))
	} else if result.DeferredBytes > 0 {
		j.warnf("a later prune will free up to %s, because a backup or a restore is running or was interrupted recently",
			humanize.IBytes(uint64(result.DeferredBytes)))
	}
	return fmt.Sprintf("removed %s and freed %s; the target holds %s", count, freed, humanize.IBytes(uint64(result.StoredBytes))),
		j.updateTarget(ctx, func(t *catalogv1.BackupTarget) {
			backups.ForgetDamage(t, expired...)
			t.StoredBytes = uint64(result.StoredBytes)
		})
}
