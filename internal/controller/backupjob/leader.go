package backupjob

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

const (
	// leaderInterval is how often the leader checks the schedules and the servers of running jobs.
	leaderInterval = time.Second
	trimInterval   = time.Minute
	// scheduler is the initiator of scheduled jobs.
	scheduler = "schedule"
)

// Leader starts scheduled jobs, assigns jobs to servers, and deletes old job records.
type Leader struct {
	Env   *resource.Env
	Guard *quarantine.Guard
}

// Run works until ctx is done. The server must hold the whole catalog.
func (l Leader) Run(ctx context.Context) error {
	ctx = asServer(ctx, l.Env)
	var trimmed time.Time
	for ctx.Err() == nil {
		changed := l.Env.View.ChangedAmong(catalog.KindBackupJob, catalog.KindBackupTarget)
		st, start := l.Env.View.State(), time.Now()
		var tick <-chan time.Time
		if st.BackupTargets.Len() > 0 {
			tick = time.After(leaderInterval)
		}
		err := errors.Join(l.each(ctx, backupplan.Assign(st, l.Env.Now()), l.Env.Store.BackupJobs.Put), l.schedule(ctx, st))
		if time.Since(trimmed) > trimInterval {
			trimmed, err = time.Now(), errors.Join(err, l.each(ctx, backupplan.OldJobs(st), l.Env.Store.BackupJobs.Delete))
		}
		if err != nil {
			l.Env.Log.Debug("failed to update backup jobs", "err", err)
		}
		_ = backoff.Sleep(ctx, min(leaderInterval, 4*time.Since(start))) // Bound the CPU share with many jobs.
		select {
		case <-changed:
		case <-tick:
		case <-ctx.Done():
		}
	}
	return nil
}

func (l Leader) each(ctx context.Context, jobs []*argonv1.BackupJob, write func(context.Context, *argonv1.BackupJob) error) error {
	ctx, cancel := l.Env.Store.WithTimeout(ctx)
	defer cancel()
	for _, j := range jobs {
		if err := write(ctx, j); err != nil { // Later assignments may depend on this one.
			return err
		}
	}
	return nil
}

// schedule starts the jobs that are due. After an outage, a schedule fires only once.
func (l Leader) schedule(ctx context.Context, st *catalog.State) (err error) {
	now := l.Env.Now()
	for id, p := range st.BackupPolicies.All() {
		var jobs []*argonv1.BackupJob
		var due bool
		l.Guard.Do(st, catalog.Ref{Kind: catalog.KindBackupPolicy, ID: id}, func() {
			spec, last := p.GetSpec(), p.GetScheduled().AsTime()
			if !spec.GetPaused() && backupplan.Due(spec.GetSchedule(), spec.GetTimeZone(), last, now) {
				jobs, due = backupplan.PolicyJobs(st, p), true
			}
		})
		if due {
			p = proto.CloneOf(p)
			p.Scheduled = timestamppb.New(now)
			err = errors.Join(err, l.fire(ctx, st, p, jobs...))
		}
	}
	for t := range st.BackupTargets.Values() {
		j, next := &argonv1.BackupJob{Target: t.GetMeta().GetName()}, proto.CloneOf(t)
		switch {
		case backupplan.MayWrite(t) && backupplan.Due(t.GetSpec().GetVerifySchedule(), "", t.GetVerifyScheduled().AsTime(), now):
			j.Type, next.VerifyScheduled = record.JobVerify, timestamppb.New(now)
		case backupplan.MayDelete(t) && backupplan.Due(t.GetSpec().GetPruneSchedule(), "", t.GetPruneScheduled().AsTime(), now):
			j.Type, next.PruneScheduled = record.JobPrune, timestamppb.New(now)
		default:
			continue
		}
		err = errors.Join(err, l.fire(ctx, st, next, j))
	}
	return err
}

// fire starts jobs, and then writes the record that notes the run. A crash in between can repeat a run,
// but cannot skip one.
func (l Leader) fire(ctx context.Context, st *catalog.State, owner catalog.Record, jobs ...*argonv1.BackupJob) error {
	if _, err := backups.StartJobs(ctx, l.Env, st, jobs, scheduler); err != nil {
		return err
	}
	ctx, cancel := l.Env.Store.WithTimeout(ctx)
	defer cancel()
	return errors.Join(l.Env.Store.TxnOn(st).Put(owner).Commit(ctx), l.Env.View.Sync(ctx))
}
