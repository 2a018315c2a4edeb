// Package backups implements the API operations on backup targets, policies, backups and jobs. Long
// work becomes a job record, which package backupjob carries out. The repository format belongs in
// internal/backup.
package backups

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/target"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// targetTimeout bounds an API call's metadata requests to one target.
const targetTimeout = time.Minute

// access holds the secrets of a target.
type access struct {
	Credentials string `json:"credentials"`
	RecoveryKey string `json:"recoveryKey"`
}

func secretName(t *catalogv1.BackupTarget) string {
	return "backup-" + strings.ToLower(t.GetMeta().GetId())
}

// accessOf decrypts the secrets of a target.
func accessOf(ctx context.Context, env *resource.Env, st *catalog.State, t *catalogv1.BackupTarget) (a access, err error) {
	value, err := secrets.OpenInternal(ctx, env.Secrets, st, secretName(t))
	if err == nil {
		err = json.Unmarshal(value, &a)
	}
	if err != nil {
		return a, fmt.Errorf("read the key of backup target %s: %w", t.GetMeta().GetName(), err)
	}
	return a, nil
}

func (a access) store(ctx context.Context, w standard.Write, t *catalogv1.BackupTarget) error {
	value, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return secrets.StoreField(ctx, w, secretName(t), string(value))
}

// open connects to a repository. If the location has none and mayCreate is set, it creates one.
func (a access) open(ctx context.Context, spec *argonv1.BackupTargetSpec, mayCreate bool) (r *repo.Repository, created bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, targetTimeout)
	defer cancel()
	key, err := repo.ParseKey(a.RecoveryKey)
	if err != nil {
		return nil, false, err
	}
	b, err := target.Open(ctx, spec, a.Credentials)
	if err != nil {
		return nil, false, err
	}
	r, err = repo.Open(ctx, b, key)
	if created = mayCreate && errors.Is(err, repo.ErrNoRepository); created {
		if r, err = repo.Create(ctx, b, key); err != nil { // The write may have succeeded, so the client must keep the key.
			err = resource.Errorf(resource.ReasonInterrupted, "%s: %w", spec.GetUrl(), err)
		}
	}
	if err != nil {
		return nil, false, errors.Join(err, b.Close())
	}
	return r, created, nil
}

// Open returns the repository of a target. The server must hold the whole catalog. Unless there is an
// error, the caller must call release.
func Open(ctx context.Context, env *resource.Env, t *catalogv1.BackupTarget) (r *repo.Repository, release func(), err error) {
	version := fmt.Sprint(t.GetMeta().GetId(), "@", t.GetMeta().GetLastChange().GetFromRevision())
	return env.Repositories.Acquire(t.GetMeta().GetName(), version, func() (*repo.Repository, error) {
		a, err := accessOf(ctx, env, env.View.State(), t)
		if err != nil {
			return nil, err
		}
		r, _, err := a.open(ctx, t.GetSpec(), false)
		return r, TargetError(env, t, err)
	})
}

// TargetError converts an error from a repository to an API error. err may be nil.
func TargetError(env *resource.Env, t *catalogv1.BackupTarget, err error) error {
	reason, advice := resource.ReasonUnsuitable, ""
	switch _, coded := errors.AsType[*resource.Error](err); {
	case err == nil, coded, errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, repo.ErrDamaged):
		reason = resource.ReasonDamaged
	case errors.Is(err, backend.ErrFull):
		reason, advice = resource.ReasonNoCapacity, ": add space, or remove backups and prune"
	case errors.Is(err, repo.ErrNoRepository) && target.IsDirectory(t.GetSpec()):
		advice = ": check that the directory is mounted on server " + resource.ServerName(env.View.State(), env.ServerID)
	}
	name := t.GetMeta().GetName()
	failure := resource.Errorf(reason, "backup target %s: %w%s", name, err, advice)
	failure.Detail.Kind, failure.Detail.Name = catalog.KindBackupTarget, name
	return failure
}

// withRepository calls use with a target's repository, and bounds its duration.
func withRepository(
	ctx context.Context, env *resource.Env, t *catalogv1.BackupTarget, use func(context.Context, *repo.Repository) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, targetTimeout)
	defer cancel()
	r, release, err := Open(ctx, env, t)
	if err != nil {
		return err
	}
	defer release()
	return TargetError(env, t, use(ctx, r))
}

// mayUse reports whether the caller may use a target in the selected project.
func mayUse(st *catalog.State, caller authz.Rights, t *catalogv1.BackupTarget) bool {
	return caller.Cluster == authz.Admin || slices.Contains(t.GetSpec().GetProjects(), record.ProjectName(st.Project()))
}

// usableTargets returns the named target, or all that the caller may use if name is empty.
func usableTargets(ctx context.Context, st *catalog.State, name string) (list []*catalogv1.BackupTarget, err error) {
	for _, t := range resource.SortedRecords(&st.BackupTargets) {
		if mayUse(st, resource.RightsOf(ctx, st), t) && (name == "" || name == t.GetMeta().GetName()) {
			list = append(list, t)
		}
	}
	if name != "" && len(list) == 0 {
		return nil, resource.NotFound(catalog.KindBackupTarget, name)
	}
	return list, nil
}

// oneTarget is like usableTargets, but requires exactly one result.
func oneTarget(ctx context.Context, st *catalog.State, name string) (*catalogv1.BackupTarget, error) {
	switch list, err := usableTargets(ctx, st, name); {
	case err != nil:
		return nil, err
	case len(list) == 1:
		return list[0], nil
	case len(list) > 1:
		return nil, resource.Errorf(resource.ReasonInvalid,
			"there are several backup targets: specify one with --target").
			Suggest(resource.Remedy(resource.ActionList, catalog.KindBackupTarget, ""))
	case resource.IsClusterAdmin(ctx, st):
		return nil, resource.Errorf(resource.ReasonNotFound, "the cluster has no backup target").
			Suggest(resource.Remedy(resource.ActionCreate, catalog.KindBackupTarget, ""))
	}
	return nil, resource.Errorf(resource.ReasonNotFound,
		"no backup target is available to project %s: ask a cluster admin to grant one", record.ProjectName(st.Project()))
}

func checkWritable(t *catalogv1.BackupTarget) error {
	if !backupplan.MayWrite(t) {
		return resource.Errorf(resource.ReasonUnsuitable, "backup target %s is a read-only view as of %s",
			t.GetMeta().GetName(), t.GetSpec().GetAsOf())
	}
	return nil
}

func checkDeletable(t *catalogv1.BackupTarget) error {
	if t.GetSpec().GetAppendOnly() {
		return resource.Errorf(resource.ReasonUnsuitable,
			"backup target %s is append-only: remove and prune backups from another host, with credentials that may delete",
			t.GetMeta().GetName())
	}
	return checkWritable(t)
}
