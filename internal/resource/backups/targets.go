package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/target"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

const (
	defaultMaxJobs, maxMaxJobs = 4, 64
	defaultVerifySchedule      = "0 12 * * 0"
	defaultPruneSchedule       = "0 10 * * *"
	// minBandwidth keeps a job from holding its snapshots indefinitely.
	minBandwidth = 64 << 10
	maxSpecBytes = 64 << 10
)

// Targets implements the operations on backup targets.
type Targets struct{ Env *resource.Env }

// GenerateBackupKey returns a new recovery key.
func (Targets) GenerateBackupKey(context.Context, *argonv1.GenerateBackupKeyRequest) (*argonv1.GenerateBackupKeyResponse, error) {
	return &argonv1.GenerateBackupKeyResponse{RecoveryKey: repo.NewKey().Encode()}, nil
}

// CreateBackupTarget opens or creates a repository, and then records the target.
func (s Targets) CreateBackupTarget(
	ctx context.Context, req *argonv1.CreateBackupTargetRequest,
) (*argonv1.CreateBackupTargetResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	now := timestamppb.New(s.Env.Now())
	t := &argonv1.BackupTarget{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: req.GetName()}, VerifyScheduled: now, PruneScheduled: now,
		Spec: cmp.Or(proto.CloneOf(req.GetSpec()), &argonv1.BackupTargetSpec{}),
	}
	if catalog.Named(&st.BackupTargets, req.GetName()) != nil {
		return nil, resource.AlreadyExists(catalog.KindBackupTarget, req.GetName())
	}
	credentials, credentialsErr := s.ValueOrSecret(ctx, st, req.GetCredentials(), req.GetCredentialsSecret())
	keyText, keyErr := s.ValueOrSecret(ctx, st, req.GetRecoveryKey(), req.GetRecoveryKeySecret())
	if err := cmp.Or(resource.CheckName(catalog.KindBackupTarget, req.GetName()), completeTarget(st, t), credentialsErr,
		keyErr); err != nil {
		return nil, err
	}
	key, err := repo.ParseKey(keyText)
	if err != nil {
		return nil, resource.Invalidf("backup target %s: %w", req.GetName(), err)
	}
	t.KeyFingerprint = key.Fingerprint()
	a := Access{credentials, key.Encode()}
	created, err := s.probe(ctx, t, a, !req.GetExisting() && backupplan.MayWrite(t))
	if err != nil {
		return nil, err
	}
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error { return a.store(ctx, s.Env, st, txn.Create(t), t) })
	if err != nil && created {
		err = resource.Errorf(resource.ReasonInterrupted,
			"the repository was created, but backup target %s was not recorded: add it again with the same key: %w",
			req.GetName(), err)
	}
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateBackupTargetResponse{
		Target: t, Created: created, Warnings: append(targetWarnings(st, req), s.lockWarning(ctx, t)...),
	}, nil
}

func targetWarnings(st *catalog.State, req *argonv1.CreateBackupTargetRequest) (warnings []string) {
	if target.IsDirectory(req.GetSpec()) && st.Servers.Len() > 1 {
		warnings = append(warnings,
			req.GetSpec().GetUrl()+" must be the same directory on every server with the vote role, for example an NFS mount")
	}
	if target.IsDirectory(req.GetSpec()) && onSystemDisk(req.GetSpec().GetUrl()) {
		warnings = append(warnings, req.GetSpec().GetUrl()+" is on this server's system disk, so the backups would be lost with the server")
	}
	for _, name := range []string{req.GetCredentialsSecret(), req.GetRecoveryKeySecret()} {
		if name != "" {
			warnings = append(warnings,
				"the target has its own copy of secret "+name+
					": remove the secret, because editors of the default project can read it")
		}
	}
	return warnings
}

// lockWarning warns if a target lacks the Object Lock that its repository has had, as after a recovery.
func (s Targets) lockWarning(ctx context.Context, t *argonv1.BackupTarget) (warnings []string) {
	if _, err := s.Env.CurrentState(ctx); err != nil || t.GetSpec().GetObjectLock() != nil || !backupplan.MayWrite(t) {
		return nil
	}
	_ = withRepository(ctx, s.Env, t, func(ctx context.Context, r *repo.Repository) error { // The target is usable without this check.
		all, _, err := r.List(ctx)
		if len(all) > 0 && all[len(all)-1].GetLockedUntil() != nil {
			warnings = []string{"the existing backups have Object Lock, but new ones will not: set --object-lock on the target"}
		}
		return err
	})
	return warnings
}

// onSystemDisk reports whether a directory is in this server's root file system.
func onSystemDisk(dir string) bool {
	var root, own unix.Stat_t
	return unix.Stat("/", &root) == nil && unix.Stat(dir, &own) == nil && root.Dev == own.Dev
}

// probe checks that a target's repository can be opened.
func (s Targets) probe(ctx context.Context, t *argonv1.BackupTarget, a Access, mayCreate bool) (created bool, err error) {
	r, created, err := a.open(ctx, t.GetSpec(), mayCreate)
	if err == nil {
		_ = r.Close()
	}
	return created, TargetError(s.Env, t, err)
}

// ValueOrSecret returns value, or the value of the named secret in the default project.
func (s Targets) ValueOrSecret(ctx context.Context, st *catalog.State, value, name string) (string, error) {
	found := catalog.NamedIn(&st.Secrets, "", name)
	switch {
	case len(value) > secrets.MaxSecret:
		return "", resource.Invalidf("the credentials are too large (limit %d bytes)", secrets.MaxSecret)
	case name == "":
		return value, nil
	case value != "":
		return "", resource.Invalidf("specify either a value or the name of a secret, not both")
	case found == nil: // The name is not shown, because it may be a password that was passed by mistake.
		return "", resource.Errorf(resource.ReasonNotFound, "the default project has no secret with the given name").
			Suggest(resource.Remedy(resource.ActionList, catalog.KindSecret, ""))
	}
	data, err := s.Env.Secrets.Open(ctx, found, secret.Latest(found))
	return string(data), err
}

// completeTarget fills in the defaults of a target and validates it.
func completeTarget(st *catalog.State, t *argonv1.BackupTarget) error {
	spec := t.GetSpec()
	spec.MaxJobs = cmp.Or(spec.GetMaxJobs(), defaultMaxJobs)
	spec.VerifySchedule, spec.PruneSchedule = cmp.Or(spec.GetVerifySchedule(), defaultVerifySchedule),
		cmp.Or(spec.GetPruneSchedule(), defaultPruneSchedule)
	err := cmp.Or(checkSize(spec), target.Check(spec), checkBandwidth(spec.GetBytesPerSecond()))
	for _, schedule := range []string{spec.GetVerifySchedule(), spec.GetPruneSchedule()} {
		if schedule != backupplan.Never {
			err = cmp.Or(err, appplan.CheckSchedule(schedule, ""))
		}
	}
	if spec.GetMaxJobs() > maxMaxJobs {
		err = fmt.Errorf("too many concurrent jobs: %d (limit %d)", spec.GetMaxJobs(), maxMaxJobs)
	}
	if !backupplan.MayDelete(t) && spec.GetPruneSchedule() != defaultPruneSchedule && spec.GetPruneSchedule() != backupplan.Never {
		err = errors.New("an append-only or read-only target cannot have a prune schedule")
	}
	if err != nil {
		return resource.Invalidf("backup target %s: %w", t.GetMeta().GetName(), err)
	}
	return checkProjects(st, spec.GetProjects(), nil)
}

func checkSize(spec proto.Message) error {
	if size := proto.Size(spec); size > maxSpecBytes {
		return fmt.Errorf("the settings take %d bytes (limit %d)", size, maxSpecBytes)
	}
	return nil
}

func checkBandwidth(limit uint64) error {
	if limit != 0 && limit < minBandwidth {
		return resource.Invalidf("bandwidth limit of %s/s is too low (want at least %s/s)",
			humanize.IBytes(limit), humanize.IBytes(minBandwidth))
	}
	return nil
}

// checkProjects returns an error if a project does not exist, unless it was listed before.
func checkProjects(st *catalog.State, names, before []string) error {
	for _, name := range names {
		if name == "" || st.ProjectByKey(record.ProjectKey(name)) == nil && !slices.Contains(before, name) {
			return resource.NotFound(catalog.KindProject, name)
		}
	}
	return nil
}

// visibleTarget returns the part of a target that the caller may see.
func visibleTarget(ctx context.Context, st *catalog.State, t *argonv1.BackupTarget) *argonv1.BackupTarget {
	if resource.IsClusterAdmin(ctx, st) {
		return t
	}
	return &argonv1.BackupTarget{
		Meta: &argonv1.Meta{Id: t.GetMeta().GetId(), Name: t.GetMeta().GetName(), Created: t.GetMeta().GetCreated()},
		Spec: &argonv1.BackupTargetSpec{AppendOnly: t.GetSpec().GetAppendOnly(), ObjectLock: t.GetSpec().GetObjectLock()},
	}
}

// ListBackupTargets returns the targets that the caller may use, in name order.
func (s Targets) ListBackupTargets(ctx context.Context, req *argonv1.ListBackupTargetsRequest) (*argonv1.ListBackupTargetsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.BackupTargets, req.GetNamePrefix()),
		func(t *argonv1.BackupTarget) bool { return mayUse(ctx, st, t) })
	for i, t := range list {
		list[i] = visibleTarget(ctx, st, t)
	}
	return &argonv1.ListBackupTargetsResponse{Targets: list, NextPageToken: next}, err
}

// GetBackupTarget returns a target without contacting it.
func (s Targets) GetBackupTarget(ctx context.Context, req *argonv1.GetBackupTargetRequest) (*argonv1.GetBackupTargetResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	t, err := oneTarget(ctx, st, req.GetName())
	if err != nil {
		return nil, err
	}
	return &argonv1.GetBackupTargetResponse{Target: visibleTarget(ctx, st, t)}, nil
}

// SetBackupTarget changes a target. It first tries a new location or new credentials.
func (s Targets) SetBackupTarget(ctx context.Context, req *argonv1.SetBackupTargetRequest) (*argonv1.SetBackupTargetResponse, error) {
	var t *argonv1.BackupTarget
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, err := find(catalog.KindBackupTarget, &st.BackupTargets, req)
		if err != nil {
			return err
		}
		t = proto.CloneOf(old)
		credentials, err := s.ValueOrSecret(ctx, st, req.GetCredentials(), req.GetCredentialsSecret())
		if err := cmp.Or(err, setFields(t.GetSpec(), req.GetSpec(), req.GetUpdateMask()), completeTarget(st, t)); err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, t.GetMeta())
		txn.Put(t)
		return s.updateAccess(ctx, st, txn, old, t, credentials)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetBackupTargetResponse{Target: t}, nil
}

func (s Targets) updateAccess(
	ctx context.Context, st *catalog.State, txn *catalog.Txn, old, t *argonv1.BackupTarget, credentials string,
) error {
	was, is := old.GetSpec(), t.GetSpec()
	moved := was.GetUrl() != is.GetUrl() || was.GetEndpoint() != is.GetEndpoint() || was.GetHostKey() != is.GetHostKey()
	if !moved && credentials == "" && was.GetRegion() == is.GetRegion() && was.GetCaPem() == is.GetCaPem() &&
		was.GetAsOf() == is.GetAsOf() && proto.Equal(was.GetObjectLock(), is.GetObjectLock()) {
		return nil
	}
	if moved && credentials == "" && !target.IsDirectory(is) {
		return resource.Invalidf("backup target %s: the stored credentials are not sent to another location: specify them again",
			t.GetMeta().GetName())
	}
	a, err := AccessOf(ctx, s.Env, st, old)
	if err != nil {
		return err
	}
	if moved || credentials != "" {
		a.Credentials = credentials
	}
	if _, err := s.probe(ctx, t, a, false); err != nil {
		return err
	}
	return a.store(ctx, s.Env, st, txn, t)
}

// RemoveBackupTarget deletes an unused target and its secrets.
func (s Targets) RemoveBackupTarget(
	ctx context.Context, req *argonv1.RemoveBackupTargetRequest,
) (*argonv1.RemoveBackupTargetResponse, error) {
	return &argonv1.RemoveBackupTargetResponse{}, s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		t, err := find(catalog.KindBackupTarget, &st.BackupTargets, req)
		if err != nil {
			return err
		}
		w := standard.Write{Env: s.Env, State: st, Txn: txn}
		if err := w.ReleaseReferences(ctx, catalog.KindBackupTarget, t.GetMeta()); err != nil {
			return err
		}
		for j := range st.BackupJobs.Values() {
			if j.GetTarget() == req.GetName() && record.JobActive(j) {
				const busy = "backup target %s is in use by job %s: wait for the job, or cancel it"
				return resource.Errorf(resource.ReasonInUse, busy, req.GetName(), j.GetMeta().GetName())
			}
		}
		secrets.DeleteInternal(st, txn.Delete(t), secretName(t))
		return nil
	})
}

// find returns the record that a request names, if it is unchanged since the request's revision.
func find[R record.Named](kind string, records *catalog.Records[R], req resource.RecordRequest) (R, error) {
	r := catalog.Named(records, req.GetName())
	if r.GetMeta() == nil {
		return r, resource.NotFound(kind, req.GetName())
	}
	return r, resource.CheckRevision(kind, r.GetMeta(), req)
}

// setFields copies the masked fields, or the populated ones if mask is nil.
func setFields[M proto.Message](to, from M, mask *fieldmaskpb.FieldMask) error {
	paths := mask.GetPaths()
	if mask == nil {
		paths = schema.PopulatedPaths(from.ProtoReflect(), "")
	}
	for _, path := range paths {
		if err := schema.SetField(to.ProtoReflect(), from.ProtoReflect(), path); err != nil {
			return resource.Invalidf("invalid update mask: %w", err)
		}
	}
	return nil
}
