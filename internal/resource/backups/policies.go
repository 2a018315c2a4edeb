package backups

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// jobsPerTxn bounds the size of the transactions that start a policy's jobs.
const jobsPerTxn = 32

// PolicyKind returns the rules of backup policies.
func PolicyKind() standard.Kind {
	return standard.Rules[*catalogv1.BackupPolicy, *argonv1.BackupPolicy]{
		Default: defaultPolicy, Validate: validatePolicy, Plan: planPolicy, Show: showPolicy, Warn: warnOfPolicy,
	}
}

func defaultPolicy(ctx context.Context, st *catalog.State, p *catalogv1.BackupPolicy) error {
	if p.GetSpec().GetTarget() != "" {
		return nil
	}
	only, err := oneTarget(ctx, st, "")
	p.Spec.Target = only.GetMeta().GetName()
	return err
}

func validatePolicy(p *catalogv1.BackupPolicy) error {
	spec := p.GetSpec()
	return cmp.Or(
		appplan.CheckSchedule(spec.GetSchedule(), spec.GetTimeZone()),
		checkBandwidth(spec.GetBytesPerSecond()),
		resource.CheckLabels(spec.GetSelector()),
	)
}

// planPolicy restarts a changed or resumed schedule, and checks that the target allows what an active policy does.
func planPolicy(_ context.Context, w standard.Write, old, p *catalogv1.BackupPolicy) error {
	spec, was := p.GetSpec(), old.GetSpec()
	resumed := was.GetPaused() && !spec.GetPaused()
	if was.GetSchedule() != spec.GetSchedule() || was.GetTimeZone() != spec.GetTimeZone() || resumed {
		p.Scheduled = timestamppb.New(w.Env.Now())
	}
	if spec.GetPaused() {
		return nil
	}
	target := catalog.Named(&w.State.BackupTargets, spec.GetTarget())
	w.Txn.Touch(target) // This conflicts with a concurrent change of the target's mode.
	return checkAllows(target, spec)
}

// checkAllows returns an error if a target's mode forbids what an active policy does.
func checkAllows(target *catalogv1.BackupTarget, spec *argonv1.BackupPolicySpec) error {
	if err := checkDeletable(target); err != nil && spec.GetKeep() != nil {
		return resource.PrefixError("the policy cannot have retention rules", err)
	}
	return checkWritable(target)
}

func showPolicy(st *catalog.State, _ authz.Rights, p *catalogv1.BackupPolicy, out *argonv1.BackupPolicy) bool {
	out.Status = &argonv1.BackupPolicyStatus{}
	if next := backupplan.NextRun(p); !next.IsZero() {
		out.Status.NextRun = timestamppb.New(next)
	}
	statuses := backupplan.Statuses(st)
	for _, j := range backupplan.PolicyJobs(st, p) {
		status := statuses[backupplan.PurposeOf(j)]
		c := &argonv1.BackupCoverage{Subject: j.GetSubject(), LastSuccess: status.LastSuccess.GetStarted()}
		if status.Last.GetState() == record.JobFailed {
			c.Problem = status.Last.GetResult()
		}
		out.Status.Subjects = append(out.Status.Subjects, c)
	}
	return true
}

// warnOfPolicy points out a selector that may be mistyped.
func warnOfPolicy(p *argonv1.BackupPolicy) []string {
	for _, c := range p.GetStatus().GetSubjects() {
		if c.GetSubject().GetName() != "" {
			return nil
		}
	}
	return []string{"backup policy " + p.GetMeta().GetName() + " currently selects no machine, app, share or volume"}
}

// Policies implements the actions of backup policies.
type Policies struct{ Env *resource.Env }

// ListUncoveredSubjects returns the subjects that no active policy selects.
func (s Policies) ListUncoveredSubjects(
	ctx context.Context, req *argonv1.ListUncoveredSubjectsRequest,
) (*argonv1.ListUncoveredSubjectsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	uncovered := resource.FromSlice(backupplan.Uncovered(st), record.FormatSubject)
	list, next, err := resource.Page(ctx, req, uncovered, func(*argonv1.BackupSubject) bool { return true })
	return &argonv1.ListUncoveredSubjectsResponse{Subjects: list, NextPageToken: next}, err
}

// RunBackupPolicy starts a policy's jobs, even if the policy is paused.
func (s Policies) RunBackupPolicy(ctx context.Context, req *argonv1.RunBackupPolicyRequest) (*argonv1.RunBackupPolicyResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	p := catalog.Named(&st.BackupPolicies, req.GetName())
	if p == nil {
		return nil, resource.NotFound(catalog.KindBackupPolicy, req.GetName())
	}
	jobs, err := StartJobs(ctx, s.Env, st, backupplan.PolicyJobs(st, p), s.Env.CallerName(ctx))
	return &argonv1.RunBackupPolicyResponse{Jobs: jobs}, err
}

// StartJobs queues jobs. If a job with the same purpose is active, it returns that job instead.
func StartJobs(
	ctx context.Context, env *resource.Env, st *catalog.State, jobs []*argonv1.BackupJob, startedBy string,
) ([]*argonv1.BackupJob, error) {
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
