package backupops

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/authz"
	"github.com/argon-cluster/argon/internal/control/backups"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// maxTenantJobs bounds the active jobs that the members of one project can start.
const maxTenantJobs = 32

// Jobs implements the operations on backup jobs.
type Jobs struct{ Parts *ops.Parts }

func callerName(ctx context.Context, p *ops.Parts) string {
	return ops.CallerName(p.View.State(), p.EntryServer(ctx), ops.CallerFrom(ctx))
}

// submit queues a job on behalf of the caller.
func submit(ctx context.Context, p *ops.Parts, t *argonv1.BackupTarget, j *argonv1.BackupJob) (*argonv1.BackupJob, error) {
	j.Target = t.GetMeta().GetName()
	return j, p.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		current := st.BackupTargets.Get(t.GetMeta().GetId())
		if current == nil {
			return ops.NotFound(catalog.KindBackupTarget, j.GetTarget())
		}
		j.Restricted = !ops.IsClusterAdmin(ctx, st)
		txn.Touch(proto.CloneOf(current)).Create(backups.NewJob(j, callerName(ctx, p), p.Now()))
		return checkAdmissible(st, j)
	})
}

func checkAdmissible(st *catalog.State, j *argonv1.BackupJob) error {
	restores := j.GetType() == record.JobRestore || j.GetType() == record.JobRecover || j.GetType() == record.JobDrill
	for other := range st.BackupJobs.Values() {
		if restores && record.JobActive(other) && backups.PurposeOf(other) == backups.PurposeOf(j) {
			return ops.Errorf(ops.ReasonBusy, "a %s is already in progress", backups.Describe(j)).
				Suggest(ops.Remedy(ops.ActionShow, catalog.KindBackupJob, other.GetMeta().GetName()))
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
		return ops.Errorf(ops.ReasonTooMany,
			"the project already has %d active backup jobs: wait for them, or cancel some", active)
	case records >= backups.MaxTenantRecords:
		return ops.Errorf(ops.ReasonTooMany, "the project has started too many backup jobs: try again in a minute")
	}
	return nil
}

// jobRole returns the caller's role for a job.
func jobRole(ctx context.Context, st *catalog.State, j *argonv1.BackupJob) argonv1.AccessRole {
	rights, s := ops.RightsOf(ctx, st), j.GetSubject()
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
		return nil, ops.NotFound(catalog.KindBackupJob, name)
	}
	return j, nil
}

// ListBackupJobs returns the jobs that the caller may read.
func (s Jobs) ListBackupJobs(ctx context.Context, req *argonv1.ListBackupJobsRequest) (*argonv1.ListBackupJobsResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := ops.Page(req, ops.ByNames(&st.BackupJobs, ""), func(j *argonv1.BackupJob) bool {
		return jobRole(ctx, st, j) >= authz.Viewer && ops.MatchesAny(j.GetState(), req.GetStates())
	})
	return &argonv1.ListBackupJobsResponse{Jobs: list, NextPageToken: next}, err
}

// GetBackupJob returns a job.
func (s Jobs) GetBackupJob(ctx context.Context, req *argonv1.GetBackupJobRequest) (*argonv1.GetBackupJobResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	j, err := findJob(ctx, st, req.GetName())
	return &argonv1.GetBackupJobResponse{Job: j}, err
}

// WatchBackupJob sends a job whenever it changes.
func (s Jobs) WatchBackupJob(ctx context.Context, req *argonv1.WatchBackupJobRequest, stream ops.Sender[argonv1.WatchBackupJobResponse]) error {
	return ops.Watch(ctx, s.Parts, func(st *catalog.State) (*argonv1.WatchBackupJobResponse, error) {
		j, err := findJob(ctx, st, req.GetName())
		return &argonv1.WatchBackupJobResponse{Job: j}, err
	}, stream.Send)
}

// CancelBackupJob asks a job to stop. Its server cleans up and then ends the job.
func (s Jobs) CancelBackupJob(ctx context.Context, req *argonv1.CancelBackupJobRequest) (*argonv1.CancelBackupJobResponse, error) {
	res := &argonv1.CancelBackupJobResponse{}
	return res, s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		j, err := findJob(ctx, st, req.GetName())
		switch {
		case err != nil:
			return err
		case !ops.IsClusterAdmin(ctx, st) && (!j.GetRestricted() || jobRole(ctx, st, j) < authz.Editor):
			return ops.Errorf(ops.ReasonNotAllowed, "job %s: editors may cancel only the jobs that members of their project have started", req.GetName())
		case !record.JobActive(j):
			return ops.Errorf(ops.ReasonNotRunning, "job %s has already ended", req.GetName())
		}
		res.Job = proto.CloneOf(j)
		res.Job.CancelRequested = true
		txn.Put(res.Job)
		return nil
	})
}
