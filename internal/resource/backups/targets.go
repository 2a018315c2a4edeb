package backups

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/target"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

const (
	// minBandwidth keeps a job from holding its snapshots indefinitely.
	minBandwidth = 64 << 10
)

// Targets implements the operations on backup targets.
type Targets struct{ Env *resource.Env }

// GenerateBackupKey returns a new recovery key.
func (Targets) GenerateBackupKey(context.Context, *argonv1.GenerateBackupKeyRequest) (*argonv1.GenerateBackupKeyResponse, error) {
	return &argonv1.GenerateBackupKeyResponse{RecoveryKey: repo.NewKey().Encode()}, nil
}

// TargetKind returns the rules of backup targets.
func TargetKind() standard.Kind {
	return standard.Rules[*catalogv1.BackupTarget, *argonv1.BackupTarget]{
		Validate: validateTarget, Plan: planTarget, Delete: deleteTarget,
		Show: showTarget, Reveal: revealTarget,
	}
}

func validateTarget(t *catalogv1.BackupTarget) error {
	spec := t.GetSpec()
	defaultPrune := schema.SetDefaults(&argonv1.BackupTargetSpec{}).GetPruneSchedule()
	if prune := spec.GetPruneSchedule(); !backupplan.MayDelete(t) && prune != defaultPrune && prune != backupplan.Never {
		return errors.New("an append-only or read-only target cannot have a prune schedule")
	}
	for _, schedule := range []string{spec.GetVerifySchedule(), spec.GetPruneSchedule()} {
		if err := appplan.CheckSchedule(schedule, ""); err != nil && schedule != backupplan.Never {
			return err
		}
	}
	return cmp.Or(target.Check(spec), checkBandwidth(spec.GetBytesPerSecond()))
}

// planTarget tries a new location or new credentials, and moves the secrets out of the record.
func planTarget(ctx context.Context, w standard.Write, old, t *catalogv1.BackupTarget) error {
	given := access{Credentials: t.GetSpec().GetCredentials()}
	if text := t.GetSpec().GetRecoveryKey(); text != "" {
		key, err := repo.ParseKey(text)
		if err != nil {
			return invalidTarget(t, err)
		}
		given.RecoveryKey, t.KeyFingerprint = key.Encode(), key.Fingerprint()
	}
	t.Spec.Credentials, t.Spec.RecoveryKey = "", ""
	if old == nil {
		return addTarget(ctx, w, t, given)
	}
	for _, p := range resource.SortedRecords(&w.State.BackupPolicies) {
		if p.GetSpec().GetPaused() || p.GetSpec().GetTarget() != t.GetMeta().GetName() || checkAllows(old, p.GetSpec()) != nil {
			continue
		}
		if err := checkAllows(t, p.GetSpec()); err != nil {
			return resource.PrefixError("first change or pause backup policy "+p.GetMeta().GetName(), err)
		}
	}
	return changeTarget(ctx, w, old, t, given)
}

func invalidTarget(t *catalogv1.BackupTarget, problem any) error {
	return resource.Invalidf("backup target %s: %v", t.GetMeta().GetName(), problem)
}

func addTarget(ctx context.Context, w standard.Write, t *catalogv1.BackupTarget, a access) error {
	if a.RecoveryKey == "" {
		return invalidTarget(t, "recoveryKey or recoveryKeySecret is required")
	}
	if err := a.store(ctx, w, t); err != nil {
		return err
	}
	t.VerifyScheduled, t.PruneScheduled = timestamppb.New(w.Env.Now()), timestamppb.New(w.Env.Now())
	mayCreate := !t.GetSpec().GetExisting() && backupplan.MayWrite(t)
	r, created, err := a.open(ctx, t.GetSpec(), mayCreate && !w.DryRun)
	warnOfDirectory(w, t.GetSpec())
	if mayCreate && w.DryRun && errors.Is(err, repo.ErrNoRepository) {
		return nil
	} else if err != nil {
		return TargetError(w.Env, t, err)
	}
	defer r.Close()
	if created {
		w.Report.Effect = "the repository was created, so keep its key and add the target again with that key"
	} else if t.GetSpec().GetObjectLock() == nil && backupplan.MayWrite(t) && hadObjectLock(ctx, r) {
		w.Warnf("the existing backups have Object Lock, but new ones will not: set --object-lock on the target")
	}
	return nil
}

func changeTarget(ctx context.Context, w standard.Write, old, t *catalogv1.BackupTarget, given access) error {
	was, is := old.GetSpec(), t.GetSpec()
	moved := was.GetUrl() != is.GetUrl() || was.GetEndpoint() != is.GetEndpoint() || was.GetHostKey() != is.GetHostKey()
	sameConnection := !moved && was.GetRegion() == is.GetRegion() && was.GetCaPem() == is.GetCaPem() &&
		was.GetAsOf() == is.GetAsOf() && proto.Equal(was.GetObjectLock(), is.GetObjectLock())
	switch {
	case t.GetKeyFingerprint() != old.GetKeyFingerprint():
		return invalidTarget(t, "the recovery key of a repository cannot be changed: add another target")
	case sameConnection && given == access{}:
		return nil
	case moved && given.Credentials == "" && !target.IsDirectory(is):
		return invalidTarget(t, "the stored credentials are not sent to another location: specify them again")
	}
	stored, err := accessOf(ctx, w.Env, w.State, old)
	if err != nil && given.RecoveryKey == "" {
		return err
	}
	given.RecoveryKey = cmp.Or(given.RecoveryKey, stored.RecoveryKey)
	if !moved {
		given.Credentials = cmp.Or(given.Credentials, stored.Credentials)
	}
	if sameConnection && given == stored {
		return nil
	}
	r, _, err := given.open(ctx, is, false)
	if err != nil {
		return TargetError(w.Env, t, err)
	}
	defer r.Close()
	return given.store(ctx, w, t)
}

func deleteTarget(_ context.Context, w standard.Write, t *catalogv1.BackupTarget) error {
	for j := range w.State.BackupJobs.Values() {
		if j.GetTarget() == t.GetMeta().GetName() && record.JobActive(j) {
			const busy = "backup target %s is in use by job %s: wait for the job, or cancel it"
			return resource.Errorf(resource.ReasonInUse, busy, j.GetTarget(), j.GetMeta().GetName())
		}
	}
	for v := range w.State.Volumes.Values() { // A live restore outlasts a failed job.
		if v.GetRestore().GetTarget() == t.GetMeta().GetName() && !v.GetRemoving() {
			const busy = "backup target %s is in use by the live restore of volume %s: wait for the restore, or remove the volume"
			return resource.Errorf(resource.ReasonInUse, busy, t.GetMeta().GetName(), record.QualifiedName(v))
		}
	}
	secrets.DeleteInternal(w.State, w.Txn, secretName(t))
	return nil
}

func showTarget(st *catalog.State, caller authz.Rights, t *catalogv1.BackupTarget, out *argonv1.BackupTarget) bool {
	if caller.Cluster == authz.Admin {
		out.Status = &argonv1.BackupTargetStatus{
			KeyFingerprint: t.GetKeyFingerprint(), DamagedBackupIds: t.GetDamagedBackupIds(), StoredBytes: t.GetStoredBytes(),
		}
	} else {
		out.Meta.LastChange, out.Meta.Labels = nil, nil
		out.Spec = &argonv1.BackupTargetSpec{AppendOnly: t.GetSpec().GetAppendOnly(), ObjectLock: t.GetSpec().GetObjectLock()}
	}
	return mayUse(st, caller, t)
}

func revealTarget(
	ctx context.Context, env *resource.Env, st *catalog.State, t *catalogv1.BackupTarget, out *argonv1.BackupTarget,
) {
	a, _ := accessOf(ctx, env, st, t)
	out.Spec.Credentials, out.Spec.RecoveryKey = a.Credentials, a.RecoveryKey
}

// hadObjectLock reports whether the newest backup in a repository is known to have been locked.
func hadObjectLock(ctx context.Context, r *repo.Repository) bool {
	ctx, cancel := context.WithTimeout(ctx, targetTimeout)
	defer cancel()
	all, _, _ := r.List(ctx)
	return len(all) > 0 && all[len(all)-1].GetLockedUntil() != nil
}

func warnOfDirectory(w standard.Write, spec *argonv1.BackupTargetSpec) {
	if target.IsDirectory(spec) && w.State.Servers.Len() > 1 {
		w.Warnf("%s must be the same directory on every server with the vote role, for example an NFS mount", spec.GetUrl())
	}
	if target.IsDirectory(spec) && onSystemDisk(spec.GetUrl()) {
		w.Warnf("%s is on this server's system disk, so the backups would be lost with the server", spec.GetUrl())
	}
}

// onSystemDisk reports whether a directory is in this server's root file system.
func onSystemDisk(dir string) bool {
	var root, own unix.Stat_t
	found := unix.Stat(dir, &own) == nil || unix.Stat(filepath.Dir(dir), &own) == nil // A dry run creates no directory.
	return found && unix.Stat("/", &root) == nil && root.Dev == own.Dev
}

func checkBandwidth(limit uint64) error {
	if limit != 0 && limit < minBandwidth {
		return resource.Invalidf("bandwidth limit of %s/s is too low (want at least %s/s)",
			humanize.IBytes(limit), humanize.IBytes(minBandwidth))
	}
	return nil
}
