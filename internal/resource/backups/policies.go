package backups

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// jobsPerTxn bounds the size of the transactions that start a policy's jobs.
const jobsPerTxn = 32

// Policies implements the operations on backup policies.
type Policies struct{ Env *resource.Env }

// CreateBackupPolicy adds a policy, which first runs at its next scheduled time.
func (s Policies) CreateBackupPolicy(ctx context.Context, req *argonv1.CreateBackupPolicyRequest) (*argonv1.CreateBackupPolicyResponse, error) {
	view, err := s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) error {
		if catalog.Named(&st.BackupPolicies, req.GetName()) != nil {
			return resource.AlreadyExists(catalog.KindBackupPolicy, req.GetName())
		}
		p := &argonv1.BackupPolicy{Meta: &argonv1.Meta{Name: req.GetName()}, Spec: cmp.Or(proto.CloneOf(req.GetSpec()), &argonv1.BackupPolicySpec{})}
		if err := cmp.Or(resource.CheckName(catalog.KindBackupPolicy, req.GetName()), s.complete(ctx, st, txn, nil, p)); err != nil {
			return err
		}
		txn.Create(p)
		return nil
	})
	return &argonv1.CreateBackupPolicyResponse{Policy: view}, err
}

// SetBackupPolicy changes a policy. New retention rules take effect at the next backup or prune.
func (s Policies) SetBackupPolicy(ctx context.Context, req *argonv1.SetBackupPolicyRequest) (*argonv1.SetBackupPolicyResponse, error) {
	view, err := s.write(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn) error {
		old, err := find(catalog.KindBackupPolicy, &st.BackupPolicies, req)
		if err != nil {
			return err
		}
		p := proto.CloneOf(old)
		if err := cmp.Or(setFields(p.GetSpec(), req.GetSpec(), req.GetUpdateMask()), s.complete(ctx, st, txn, old.GetSpec(), p)); err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, p.GetMeta())
		txn.Put(p)
		return nil
	})
	return &argonv1.SetBackupPolicyResponse{Policy: view}, err
}

func (s Policies) write(ctx context.Context, name string, plan func(*catalog.State, *catalog.Txn) error) (*argonv1.BackupPolicyView, error) {
	if err := s.Env.Update(ctx, plan); err != nil {
		return nil, err
	}
	res, err := s.GetBackupPolicy(ctx, &argonv1.GetBackupPolicyRequest{Name: name})
	return res.GetPolicy(), err
}

// complete fills in the defaults of a new or changed policy and validates it. old may be nil.
func (s Policies) complete(ctx context.Context, st *catalog.State, txn *catalog.Txn, old *argonv1.BackupPolicySpec, p *argonv1.BackupPolicy) error {
	spec := p.GetSpec()
	t, err := oneTarget(ctx, st, spec.GetTarget())
	if err != nil {
		return err
	}
	txn.Touch(proto.CloneOf(t)) // This conflicts with a concurrent removal.
	if spec.Target = t.GetMeta().GetName(); proto.Size(spec.GetKeep()) == 0 {
		spec.Keep = nil
	}
	if old.GetSchedule() != spec.GetSchedule() || old.GetTimeZone() != spec.GetTimeZone() || old.GetPaused() {
		p.Scheduled = timestamppb.New(s.Env.Now())
	}
	if err := cmp.Or(checkSize(spec), appplan.CheckSchedule(spec.GetSchedule(), spec.GetTimeZone()), checkBandwidth(spec.GetBytesPerSecond())); err != nil {
		return resource.Invalidf("backup policy %s: %w", p.GetMeta().GetName(), err)
	}
	if err := checkDeletable(t); err != nil && spec.GetKeep() != nil && !spec.GetPaused() {
		return resource.PrefixError("the policy cannot have retention rules", err)
	}
	if err := checkWritable(t); err != nil && !spec.GetPaused() {
		return err
	}
	selector := &argonv1.Meta{Name: p.GetMeta().GetName()}
	return cmp.Or(resource.SetLabels(catalog.KindBackupPolicy, selector, spec.GetSelector(), nil), checkProjects(st, spec.GetProjects(), old.GetProjects()))
}

func policyView(st *catalog.State, p *argonv1.BackupPolicy) *argonv1.BackupPolicyView {
	view, statuses := &argonv1.BackupPolicyView{Policy: p}, backupplan.Statuses(st)
	if next := backupplan.NextRun(p); !next.IsZero() {
		view.NextRun = timestamppb.New(next)
	}
	for _, j := range backupplan.PolicyJobs(st, p) {
		status := statuses[backupplan.PurposeOf(j)]
		c := &argonv1.BackupCoverage{Subject: j.GetSubject(), LastSuccess: status.LastSuccess.GetStarted()}
		if status.Last.GetState() == record.JobFailed {
			c.Problem = status.Last.GetResult()
		}
		view.Subjects = append(view.Subjects, c)
	}
	return view
}

// ListBackupPolicies returns policies in name order. The first page also has the uncovered subjects.
func (s Policies) ListBackupPolicies(ctx context.Context, req *argonv1.ListBackupPoliciesRequest) (*argonv1.ListBackupPoliciesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.BackupPolicies, req.GetNamePrefix()), func(*argonv1.BackupPolicy) bool { return true })
	res := &argonv1.ListBackupPoliciesResponse{Policies: resource.MapViews(st, list, policyView), NextPageToken: next}
	if req.GetPageToken() == "" {
		res.Uncovered = backupplan.Uncovered(st)
	}
	return res, err
}

// GetBackupPolicy returns a policy with the status of its subjects.
func (s Policies) GetBackupPolicy(ctx context.Context, req *argonv1.GetBackupPolicyRequest) (*argonv1.GetBackupPolicyResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	p, err := find(catalog.KindBackupPolicy, &st.BackupPolicies, resource.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	return &argonv1.GetBackupPolicyResponse{Policy: policyView(st, p)}, nil
}

// RemoveBackupPolicy deletes a policy. Its running jobs finish.
func (s Policies) RemoveBackupPolicy(ctx context.Context, req *argonv1.RemoveBackupPolicyRequest) (*argonv1.RemoveBackupPolicyResponse, error) {
	return &argonv1.RemoveBackupPolicyResponse{}, s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		p, err := find(catalog.KindBackupPolicy, &st.BackupPolicies, req)
		if err == nil {
			txn.Delete(p)
		}
		return err
	})
}

// RunBackupPolicy starts a policy's jobs, even if the policy is paused.
func (s Policies) RunBackupPolicy(ctx context.Context, req *argonv1.RunBackupPolicyRequest) (*argonv1.RunBackupPolicyResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	p, err := find(catalog.KindBackupPolicy, &st.BackupPolicies, resource.AnyRevision(req.GetName()))
	if err != nil {
		return nil, err
	}
	jobs, err := StartJobs(ctx, s.Env, st, backupplan.PolicyJobs(st, p), callerName(ctx, s.Env))
	return &argonv1.RunBackupPolicyResponse{Jobs: jobs}, err
}

// StartJobs queues jobs. If a job with the same purpose is active, it returns that job instead.
func StartJobs(ctx context.Context, env *resource.Env, st *catalog.State, jobs []*argonv1.BackupJob, startedBy string) ([]*argonv1.BackupJob, error) {
	statuses := backupplan.Statuses(st)
	for batch := range slices.Chunk(jobs, jobsPerTxn) {
		err := env.Update(ctx, func(_ *catalog.State, txn *catalog.Txn) error {
			for i, j := range batch {
				if active := statuses[backupplan.PurposeOf(j)].Active; active != nil {
					batch[i] = active
				} else {
					txn.Create(backupplan.NewJob(j, startedBy, env.Now()))
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return jobs, nil
}
