package backups

import (
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

// maxTenantJobs bounds the active jobs that the members of one project can start.
const maxTenantJobs = 32

// Jobs implements the operations on backup jobs.
type Jobs struct{ Env *resource.Env }

// submit queues a job on behalf of the caller.
func submit(ctx context.Context, env *resource.Env, t *catalogv1.BackupTarget, j *argonv1.BackupJob) (*argonv1.BackupJob, error) {
	j.Target = t.GetMeta().GetName()
	return j, env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		current := st.BackupTargets.Get(t.GetMeta().GetId())
		if current == nil {
			return resource.NotFound(catalog.KindBackupTarget, j.GetTarget())
		}
		j.Restricted = !resource.IsClusterAdmin(ctx, st)
		txn.Touch(current).Create(backupplan.NewJob(j, env.CallerName(ctx), env.Now()))
		return checkAdmissible(st, j)
	})
}

func checkAdmissible(st *catalog.State, j *argonv1.BackupJob) error {
	restores := j.GetType() == record.JobRestore || j.GetType() == record.JobRecover || j.GetType() == record.JobDrill
	for other := range st.BackupJobs.Values() {
		if restores && record.JobActive(other) && backupplan.PurposeOf(other) == backupplan.PurposeOf(j) {
			return resource.Errorf(resource.ReasonBusy, "a %s is already in progress", backupplan.Describe(j)).
				Suggest(resource.Remedy(resource.ActionShow, catalog.KindBackupJob, other.GetMeta().GetName()))
		}
	}
	if !j.GetRestricted() {
		return nil
	}
	return checkTenantLimits(st, j.GetSubject().GetProject())
}

func checkTenantLimits(st *catalog.State, project string) error {
	var records, active int
	for j := range st.BackupJobs.Values() {
		if !j.GetRestricted() || j.GetSubject().GetProject() != project {
			continue
		}
		records++
		if record.JobActive(j) {
			active++
		}
	}
	switch {
	case active >= maxTenantJobs:
		return resource.Errorf(resource.ReasonTooMany,
			"the project already has %d active backup jobs: wait for them, or cancel some", active)
	case records >= backupplan.MaxTenantRecords:
		return resource.Errorf(resource.ReasonTooMany, "the project has started too many backup jobs: try again in a minute")
	}
	return nil
}

// jobRole returns the caller's role for a job.
func jobRole(ctx context.Context, st *catalog.State, j *argonv1.BackupJob) argonv1.AccessRole {
	rights, s := resource.RightsOf(ctx, st), j.GetSubject()
	project := st.ProjectByKey(s.GetProject())
	recreated := s.GetProject() != "" && project.GetMeta().GetCreatedRevision() > j.GetMeta().GetCreatedRevision()
	if s.GetName() == "" || project == nil || recreated {
		return rights.Cluster
	}
	return rights.In(s.GetProject())
}

func findJob(ctx context.Context, st *catalog.State, name string) (*argonv1.BackupJob, error) {
	j := catalog.Named(&st.BackupJobs, name)
	if j == nil || jobRole(ctx, st, j) < authz.Viewer {
		return nil, resource.NotFound(catalog.KindBackupJob, name)
	}
	return j, nil
}

// ListBackupJobs returns the jobs that the caller may read.
func (s Jobs) ListBackupJobs(ctx context.Context, req *argonv1.ListBackupJobsRequest) (*argonv1.ListBackupJobsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(ctx, req, resource.ByNames(&st.BackupJobs, ""), func(j *argonv1.BackupJob) bool {
		return jobRole(ctx, st, j) >= authz.Viewer && resource.MatchesAny(j.GetState(), req.GetStates())
	})
	return &argonv1.ListBackupJobsResponse{Jobs: list, NextPageToken: next}, err
}

// GetBackupJob returns a job.
func (s Jobs) GetBackupJob(ctx context.Context, req *argonv1.GetBackupJobRequest) (*argonv1.GetBackupJobResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	j, err := findJob(ctx, st, req.GetName())
	return &argonv1.GetBackupJobResponse{Job: j}, err
}

// WatchBackupJob sends a job whenever it changes.
func (s Jobs) WatchBackupJob(
	ctx context.Context, req *argonv1.WatchBackupJobRequest, stream resource.Sender[argonv1.WatchBackupJobResponse],
) error {
	return resource.Watch(ctx, s.Env, func(st *catalog.State) (*argonv1.WatchBackupJobResponse, error) {
		j, err := findJob(ctx, st, req.GetName())
		return &argonv1.WatchBackupJobResponse{Job: j}, err
	}, stream.Send)
}

// CancelBackupJob asks a job to stop. Its server cleans up and then ends the job.
func (s Jobs) CancelBackupJob(ctx context.Context, req *argonv1.CancelBackupJobRequest) (*argonv1.CancelBackupJobResponse, error) {
	res := &argonv1.CancelBackupJobResponse{}
	return res, s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		j, err := findJob(ctx, st, req.GetName())
		switch {
		case err != nil:
			return err
		case !resource.IsClusterAdmin(ctx, st) && (!j.GetRestricted() || jobRole(ctx, st, j) < authz.Editor):
			return resource.Errorf(resource.ReasonNotAllowed,
				"job %s: editors may cancel only the jobs that members of their project have started", req.GetName())
		case !record.JobActive(j):
			return resource.Errorf(resource.ReasonNotRunning, "job %s has already ended", req.GetName())
		}
		res.Job = proto.CloneOf(j)
		res.Job.CancelRequested = true
		txn.Put(res.Job)
		return nil
	})
}
