package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/retention"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

const (
	kindBackup      = "backup"
	maxCommentBytes = 500
)

// Service implements the operations on backups. The catalog has no record of a backup (invariant B1),
// so they read the repositories.
type Service struct {
	Env *resource.Env
	// FileRequests counts this server's requests that list or extract files.
	FileRequests *peerlimit.Counter
}

// stored is a backup with its target.
type stored struct {
	*argonv1.Backup
	target *catalogv1.BackupTarget
}

func backupView(st *catalog.State, b stored) *argonv1.BackupView {
	return &argonv1.BackupView{
		Backup: b.Backup, Target: b.target.GetMeta().GetName(),
		Damaged: slices.Contains(b.target.GetDamagedBackupIds(), b.GetId()), Foreign: b.GetClusterId() != st.Cluster.GetId(),
	}
}

// mayAccess reports whether a backup is within the caller's reach (invariant A2). A project of the same
// name in another cluster, or one that was removed, may have belonged to another tenant.
func mayAccess(ctx context.Context, st *catalog.State, b *argonv1.Backup) bool {
	return resource.IsClusterAdmin(ctx, st) || !b.GetAdminOnly() && b.GetClusterId() == st.Cluster.GetId() &&
		b.GetSubject().GetProject() == st.Project() && b.GetProjectId() == st.ProjectByKey(st.Project()).GetMeta().GetId()
}

// listing holds the backups that the caller may access in one target.
type listing struct {
	target     *catalogv1.BackupTarget
	backups    []*argonv1.Backup
	unreadable []string
	err        error
}

// list reads the named target, or all usable targets concurrently. If enough is not nil and returns
// true for one listing, the others are canceled.
func (s Service) list(ctx context.Context, st *catalog.State, name string, enough func(listing) bool) ([]listing, error) {
	targets, err := usableTargets(ctx, st, name)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	listings := make([]listing, len(targets))
	reads := panics.NewGroup()
	for i, t := range targets {
		reads.Go(func() error {
			l := listing{target: t}
			l.err = withRepository(ctx, s.Env, t, func(ctx context.Context, r *repo.Repository) (err error) {
				l.backups, l.unreadable, err = r.List(ctx)
				return err
			})
			l.backups = slices.DeleteFunc(l.backups, func(b *argonv1.Backup) bool { return !mayAccess(ctx, st, b) })
			if listings[i] = l; enough != nil && enough(l) {
				cancel()
			}
			return nil
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	return listings, err
}

// backupRequest is a request that refers to a backup.
type backupRequest interface {
	GetName() string
	GetTarget() string
}

var errUnreadable = errors.New("its manifest is damaged or missing")

// lookUp returns the backup to which a request refers. If the error is errUnreadable, the result has
// only the target.
func (s Service) lookUp(ctx context.Context, req backupRequest) (*catalog.State, stored, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, stored{}, err
	}
	search := s.latest
	if !strings.Contains(req.GetName(), "/") && req.GetName() != catalog.KindCluster {
		search = s.byID
	}
	b, err := search(ctx, st, req)
	if err == nil && b.Backup == nil {
		err = resource.NotFound(kindBackup, req.GetName())
	}
	return st, b, err
}

func (s Service) byID(ctx context.Context, st *catalog.State, req backupRequest) (stored, error) {
	matches := func(b *argonv1.Backup) bool { return b.GetId() == req.GetName() }
	listings, err := s.list(ctx, st, req.GetTarget(), func(l listing) bool { return slices.ContainsFunc(l.backups, matches) })
	var damaged stored
	for _, l := range listings {
		if i := slices.IndexFunc(l.backups, matches); i >= 0 {
			return stored{l.backups[i], l.target}, nil
		}
		if err = cmp.Or(err, l.err); slices.Contains(l.unreadable, req.GetName()) && resource.IsClusterAdmin(ctx, st) {
			damaged.target, err = l.target,
				resource.Errorf(resource.ReasonDamaged, "backup %s cannot be used: %w", req.GetName(), errUnreadable)
		}
	}
	return damaged, err
}

// latest prefers this cluster's backups, because another cluster may use the same name for an
// unrelated workload.
func (s Service) latest(ctx context.Context, st *catalog.State, req backupRequest) (found stored, err error) {
	subject, err := backupplan.ParseSubject(req.GetName(), st.Project())
	if err != nil {
		return found, err
	}
	listings, err := s.list(ctx, st, req.GetTarget(), nil)
	byCluster, matches := map[string]stored{}, subjectMatcher(st, subject, listings)
	for _, l := range listings {
		err = cmp.Or(err, l.err) // An unreachable target may have a later backup.
		own := slices.DeleteFunc(l.backups, func(b *argonv1.Backup) bool { return !matches(b) })
		for _, id := range distinct(own, (*argonv1.Backup).GetClusterId) {
			b := retention.Latest(own, func(b *argonv1.Backup) bool { return b.GetClusterId() == id })
			if found = byCluster[id]; found.Backup == nil || b.GetTime().AsTime().After(found.GetTime().AsTime()) {
				found = stored{b, l.target}
			}
			byCluster[id] = found
		}
	}
	if own, ok := byCluster[st.Cluster.GetId()]; ok {
		found = own
	} else if len(byCluster) > 1 {
		err = resource.Invalidf("several clusters have backups of %s: specify a backup's ID", req.GetName())
	}
	for _, l := range listings {
		if doubt := retention.CheckLatest(found.Backup, l.unreadable); doubt != nil {
			err = resource.Errorf(resource.ReasonDamaged, "%w", doubt)
		}
	}
	return found, err
}

// isOfObject reports whether a backup is of the object that now has the subject's name.
func isOfObject(st *catalog.State, b *argonv1.Backup, s *argonv1.BackupSubject) bool {
	id := b.GetSubjectId()
	return id != "" && id == backupplan.SubjectID(st, s) && b.GetSubject().GetKind() == s.GetKind()
}

// subjectMatcher selects the backups of the object that has the subject's name, under any of its names. If
// there are none, it selects the backups that were made under the subject's name.
func subjectMatcher(st *catalog.State, s *argonv1.BackupSubject, listings []listing) func(*argonv1.Backup) bool {
	ofObject := func(b *argonv1.Backup) bool { return isOfObject(st, b, s) }
	if slices.ContainsFunc(listings, func(l listing) bool { return slices.ContainsFunc(l.backups, ofObject) }) {
		return ofObject
	}
	return func(b *argonv1.Backup) bool { return proto.Equal(b.GetSubject(), s) }
}

// distinct returns the sorted values of a field.
func distinct(list []*argonv1.Backup, field func(*argonv1.Backup) string) (values []string) {
	for _, b := range list {
		values = append(values, field(b))
	}
	slices.Sort(values)
	return slices.Compact(values)
}

// ListBackups lists backups. It fails only if no target can be read.
func (s Service) ListBackups(ctx context.Context, req *argonv1.ListBackupsRequest) (*argonv1.ListBackupsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	wanted, err := backupFilter(ctx, st, req)
	if err != nil {
		return nil, err
	}
	listings, err := s.list(ctx, st, req.GetTarget(), nil)
	if len(listings) > 0 && !slices.ContainsFunc(listings, func(l listing) bool { return l.err == nil }) {
		err = listings[0].err
	}
	if err != nil {
		return nil, err
	}
	res := &argonv1.ListBackupsResponse{}
	var all []stored
	for _, l := range listings {
		if l.err != nil {
			res.Warnings = append(res.Warnings, l.err.Error())
		}
		if len(l.unreadable) > 0 && resource.IsClusterAdmin(ctx, st) {
			res.Warnings = append(res.Warnings, fmt.Sprintf("target %s has a missing or damaged manifest for %s",
				l.target.GetMeta().GetName(), describe.Names(kindBackup, l.unreadable)))
		}
		for _, b := range l.backups {
			all = append(all, stored{b, l.target})
		}
	}
	all, res.NextPageToken, err = resource.Page(ctx, req, resource.FromSlice(all, func(b stored) string {
		return fmt.Sprintf("%020d/%s/%s", b.GetTime().AsTime().UnixMilli(), b.GetId(), b.target.GetMeta().GetName())
	}), wanted)
	res.Backups = resource.MapViews(st, all, backupView)
	return res, err
}

func backupFilter(
	ctx context.Context, st *catalog.State, req *argonv1.ListBackupsRequest,
) (_ func(stored) bool, err error) {
	project, named := resource.RequestedProject(ctx)
	var subject *argonv1.BackupSubject
	if req.GetSubject() != "" {
		subject, err = backupplan.ParseSubject(req.GetSubject(), project)
	}
	return func(b stored) bool {
		inScope := subject == nil && (!named || b.GetSubject().GetProject() == project) || proto.Equal(b.GetSubject(), subject)
		inScope = inScope || isOfObject(st, b.Backup, subject)
		return inScope && (req.GetPolicy() == "" || b.GetPolicy() == req.GetPolicy())
	}, err
}

// GetBackup returns a backup's manifest.
func (s Service) GetBackup(ctx context.Context, req *argonv1.GetBackupRequest) (*argonv1.GetBackupResponse, error) {
	st, b, err := s.lookUp(ctx, req)
	if err != nil {
		return nil, err
	}
	return &argonv1.GetBackupResponse{Backup: backupView(st, b)}, nil
}

// RemoveBackup deletes a backup's manifest, even a damaged one.
func (s Service) RemoveBackup(ctx context.Context, req *argonv1.RemoveBackupRequest) (*argonv1.RemoveBackupResponse, error) {
	id := req.GetName()
	st, b, err := s.lookUp(ctx, req)
	switch until := b.GetLockedUntil().AsTime(); {
	case err != nil && !errors.Is(err, errUnreadable):
		return nil, err
	case !repo.ValidID(id):
		return nil, resource.Invalidf("specify the backup to remove by its ID")
	case b.GetPolicy() != "" && !resource.IsClusterAdmin(ctx, st):
		return nil, resource.Errorf(resource.ReasonNotAllowed, "backup %s belongs to a policy, so only a cluster admin may remove it", id)
	case !backupplan.MayDelete(b.target):
		return nil, checkDeletable(b.target)
	case until.After(s.Env.Now()):
		return nil, resource.Errorf(resource.ReasonUnsuitable, "backup %s is protected by Object Lock until %s",
			id, until.Format(time.RFC3339))
	case backupplan.InUse(s.Env.View.State(), id):
		return nil, resource.Errorf(resource.ReasonInUse, "backup %s is being restored: wait until the restore finishes", id)
	}
	if err := withRepository(ctx, s.Env, b.target,
		func(ctx context.Context, r *repo.Repository) error { return r.Remove(ctx, id) }); err != nil {
		return nil, err
	}
	return &argonv1.RemoveBackupResponse{}, UpdateTarget(ctx, s.Env, b.target, func(t *catalogv1.BackupTarget) { ForgetDamage(t, id) })
}

// ForgetDamage removes backups from a target's list of damaged ones.
func ForgetDamage(t *catalogv1.BackupTarget, ids ...string) {
	t.DamagedBackupIds = slices.DeleteFunc(t.DamagedBackupIds, func(id string) bool { return slices.Contains(ids, id) })
}

// UpdateTarget changes the status of a target, if it still exists.
func UpdateTarget(ctx context.Context, env *resource.Env, t *catalogv1.BackupTarget, change func(*catalogv1.BackupTarget)) error {
	return env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if old := st.BackupTargets.Get(t.GetMeta().GetId()); old != nil {
			next := proto.CloneOf(old)
			if change(next); !proto.Equal(old, next) {
				txn.Put(next)
			}
		}
		return nil
	})
}

// CreateBackup starts a backup job.
func (s Service) CreateBackup(ctx context.Context, req *argonv1.CreateBackupRequest) (*argonv1.CreateBackupResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	subject, err := backupplan.ParseSubject(req.GetName(), st.Project())
	if err != nil {
		return nil, err
	}
	t, err := oneTarget(ctx, st, req.GetTarget())
	if err := cmp.Or(err, checkBackup(st, t, subject, req, resource.IsClusterAdmin(ctx, st))); err != nil {
		return nil, err
	}
	j, err := submit(ctx, s.Env, t, &argonv1.BackupJob{
		Type: record.JobBackup, Subject: subject, Memory: req.GetMemory(), BytesPerSecond: req.GetBytesPerSecond(),
		Full:      req.GetFull(),
		Comment:   req.GetComment(),
		SubjectId: backupplan.SubjectID(st, subject),
	})
	return &argonv1.CreateBackupResponse{Job: j}, err
}

func checkBackup(
	st *catalog.State, t *catalogv1.BackupTarget, subject *argonv1.BackupSubject, req *argonv1.CreateBackupRequest,
	admin bool,
) error {
	w, err := backupplan.Find(st, subject)
	switch {
	case !admin && subject.GetName() != "" && subject.GetProject() != st.Project():
		return resource.Errorf(resource.ReasonNotAllowed, "the subject must be in project %s", record.ProjectName(st.Project()))
	case !admin && req.GetBytesPerSecond() != 0: // A slow backup would block the scheduled ones of its subject.
		return resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may override the target's bandwidth limit")
	case err != nil:
		return err
	case !admin && w.AdminOnly(st):
		return resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may back up %s", req.GetName())
	case req.GetMemory() && !record.Running(w.Machine):
		return resource.Errorf(resource.ReasonUnsuitable, "%s is not a running machine, so its memory cannot be backed up", req.GetName())
	case req.GetMemory() && len(w.Data()) < len(w.Volumes):
		return resource.Errorf(resource.ReasonUnsuitable, "%s has an excluded disk, so its memory could not be restored", req.GetName())
	case len(req.GetComment()) > maxCommentBytes:
		return resource.Invalidf("the comment is too long (limit %d bytes)", maxCommentBytes)
	}
	return cmp.Or(w.Check(), checkWritable(t), checkBandwidth(req.GetBytesPerSecond()))
}

func entryOf(b *argonv1.Backup) *argonv1.BackupJobEntry {
	return &argonv1.BackupJobEntry{BackupId: b.GetId(), Subject: b.GetSubject(), Time: b.GetTime()}
}

// VerifyBackups starts a verification job.
func (s Service) VerifyBackups(ctx context.Context, req *argonv1.VerifyBackupsRequest) (*argonv1.VerifyBackupsResponse, error) {
	j := &argonv1.BackupJob{Type: record.JobVerify, Full: req.GetFull()}
	var b stored
	st, err := s.Env.CurrentState(ctx)
	if err == nil && req.GetName() == "" {
		b.target, err = oneTarget(ctx, st, req.GetTarget())
	} else if err == nil {
		_, b, err = s.lookUp(ctx, req)
		j.Entries = append(j.Entries, entryOf(b.Backup))
	}
	if err != nil {
		return nil, err
	}
	j, err = submit(ctx, s.Env, b.target, j)
	return &argonv1.VerifyBackupsResponse{Job: j}, err
}

// PruneBackups starts a prune job.
func (s Service) PruneBackups(ctx context.Context, req *argonv1.PruneBackupsRequest) (*argonv1.PruneBackupsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	t, err := oneTarget(ctx, st, req.GetTarget())
	if err := cmp.Or(err, checkDeletable(t)); err != nil {
		return nil, err
	}
	j, err := submit(ctx, s.Env, t, &argonv1.BackupJob{Type: record.JobPrune, DryRun: req.GetDryRun()})
	return &argonv1.PruneBackupsResponse{Job: j}, err
}
