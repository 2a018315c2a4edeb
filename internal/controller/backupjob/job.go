package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

const (
	reportInterval = time.Second
	// transientLimit is how long a step is retried while the cluster is recovering from a failure.
	transientLimit = 5 * time.Minute
	retryPause     = 2 * time.Second
	// The retry deadline is reset if a step ran for at least recoveredAfter before it failed. maxOutages
	// limits the number of resets.
	recoveredAfter, maxOutages = 2 * time.Minute, 5

	maxWarnings  = 100
	maxTextBytes = 1000
	// maxEntryBytes is the space that a job's entries share for their errors.
	maxEntryBytes = 256 << 10
)

// job is one attempt to execute a job record.
type job struct {
	*resource.Env
	freezer    *volumes.Freezer
	cephAccess CephAccess
	// spec is the record as it was assigned.
	spec  *argonv1.BackupJob
	id    string
	meter meter
	// lifetime outlasts a cancellation by the user, for cleaning up.
	lifetime context.Context

	target *catalogv1.BackupTarget
	repo   *repo.Repository

	mu       sync.Mutex
	warnings []string
	problem  string
}

func newJob(r Runner, spec *argonv1.BackupJob) *job {
	return &job{
		Env: r.Env, freezer: r.Freezer, cephAccess: r.CephAccess, spec: spec, id: spec.GetMeta().GetId(),
		warnings: slices.Clone(spec.GetWarnings()),
	}
}

// run executes the job and records its outcome, unless ctx ends first.
func (j *job) run(ctx context.Context) {
	ctx = resource.WithProject(ctx, j.spec.GetSubject().GetProject())
	release, err := j.View.HoldWhole(ctx)
	if err != nil {
		return
	}
	defer release()
	j.lifetime = ctx

	work, stop := context.WithCancelCause(ctx)
	if j.spec.GetCancelRequested() {
		stop(errCanceled)
	}
	var reporting sync.WaitGroup
	reporting.Go(func() { j.report(work, stop) })
	var result string
	err = panics.Catch(func() (err error) {
		result, err = j.execute(work)
		return err
	})
	if err != nil {
		err = cmp.Or(context.Cause(work), err)
	}
	stop(nil)
	reporting.Wait()
	for ctx.Err() == nil && j.finish(ctx, result, err) != nil {
		_ = backoff.Sleep(ctx, retryPause)
	}
}

func (j *job) execute(ctx context.Context) (result string, err error) {
	switch j.spec.GetType() {
	case record.JobBackup:
		return j.backUp(ctx)
	case record.JobRestore, record.JobRecover:
		return j.withRepository(ctx, j.restore)
	case record.JobDrill:
		result, err = j.withRepository(ctx, j.drill)
		return result, errors.Join(err, j.retry(j.lifetime, j.removeDrill))
	case record.JobVerify:
		return j.withRepository(ctx, j.verify)
	case record.JobPrune:
		return j.withRepository(ctx, j.prune)
	}
	return "", fmt.Errorf("unknown job type %d: upgrade all servers", j.spec.GetType())
}

// withRepository opens the job's target for the duration of do.
func (j *job) withRepository(ctx context.Context, do func(context.Context) (string, error)) (string, error) {
	if j.target = catalog.Named(&j.View.State().BackupTargets, j.spec.GetTarget()); j.target == nil {
		return "", resource.NotFound(catalog.KindBackupTarget, j.spec.GetTarget())
	}
	r, release, err := backups.Open(ctx, j.Env, j.target)
	if err != nil {
		return "", err
	}
	defer release()
	j.repo = r
	return do(ctx)
}

func (j *job) targetError(err error) error { return backups.TargetError(j.Env, j.target, err) }

// closeSession ends the job's session in the repository, unless another attempt will continue it.
func (j *job) closeSession(s *repo.Session) {
	if j.lifetime.Err() != nil {
		s.Suspend()
		return
	}
	s.Close(j.lifetime)
}

// retry repeats an idempotent step while it fails because of a passing condition in the cluster.
func (j *job) retry(ctx context.Context, step func(context.Context) error) error {
	return j.retryWhile(ctx, isTransient, step)
}

func (j *job) retryWhile(ctx context.Context, mayPass func(error) bool, step func(context.Context) error) error {
	var deadline time.Time
	for outages := 0; ; {
		start := time.Now()
		err := step(ctx)
		if !mayPass(err) {
			return err
		}
		if outages == 0 || time.Since(start) >= recoveredAfter {
			outages++
			deadline = time.Now().Add(transientLimit)
		}
		if outages > maxOutages || time.Now().After(deadline) || j.pause(ctx, retryPause, err) != nil {
			return err
		}
	}
}

// pause waits, and meanwhile shows the cause as the job's problem.
func (j *job) pause(ctx context.Context, d time.Duration, cause error) error {
	j.setProblem(cause.Error())
	defer j.setProblem("")
	return backoff.Sleep(ctx, d)
}

func reasonOf(err error) argonv1.ErrorReason { return resource.DetailOf(err).GetReason() }

func isTransient(err error) bool { return isOutage(err) || reasonOf(err) == resource.ReasonBusy }

// isOutage reports whether err comes from a failure in the cluster or a lost race, and not from an object's state.
func isOutage(err error) bool {
	return slices.Contains([]argonv1.ErrorReason{
		resource.ReasonNoQuorum, resource.ReasonUnavailable, resource.ReasonServerDown, resource.ReasonConflict, resource.ReasonInterrupted,
	}, reasonOf(err))
}

// current returns the job's latest known record.
func (j *job) current() *argonv1.BackupJob { return j.View.State().BackupJobs.Get(j.id) }

// edit adds a change of the job's record to a transaction, which therefore fails if the job has been
// assigned to another server. change may be nil.
func (j *job) edit(st *catalog.State, txn *catalog.Txn, change func(*argonv1.BackupJob)) error {
	r := proto.CloneOf(st.BackupJobs.Get(j.id))
	if r.GetAttempt() != j.spec.GetAttempt() || r.GetState() != record.JobRunning {
		return errReassigned
	}
	if j.fillStatus(r); change != nil {
		change(r)
	}
	txn.Put(r)
	return nil
}

// update changes the job's record.
func (j *job) update(ctx context.Context, change func(*argonv1.BackupJob)) error {
	_, err := j.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error { return j.edit(st, txn, change) })
	return err
}

func (j *job) fillStatus(r *argonv1.BackupJob) {
	j.mu.Lock()
	defer j.mu.Unlock()
	r.Warnings, r.Problem = slices.Clone(j.warnings), j.problem
	r.Progress, r.Remaining = j.meter.read(time.Now())
}

// report writes the job's progress, and watches for a request to cancel.
func (j *job) report(ctx context.Context, cancel context.CancelCauseFunc) {
	// A large record is written less often, to bound the load on the catalog.
	interval := reportInterval * time.Duration(1+len(j.spec.GetEntries())/100)
	for backoff.Sleep(ctx, interval) == nil {
		old, next := j.current(), &argonv1.BackupJob{}
		if old.GetCancelRequested() {
			cancel(errCanceled)
		}
		if j.fillStatus(next); !proto.Equal(old.GetProgress(), next.GetProgress()) || old.GetProblem() != next.GetProblem() {
			_ = j.update(ctx, nil) // The next report tries again.
		}
	}
}

func (j *job) finish(ctx context.Context, result string, failure error) error {
	if errors.Is(failure, errPostponed) {
		return j.requeue(ctx, failure)
	}
	state, severity := record.JobSucceeded, argonv1.Severity_SEVERITY_INFO
	if errors.Is(failure, errCanceled) {
		state, result = record.JobCanceled, "canceled on request"
	} else if failure != nil {
		state, severity, result = record.JobFailed, argonv1.Severity_SEVERITY_ERROR, failure.Error()
	}
	result = oneLine(result, maxTextBytes)
	// Ending the job also ends ctx, so the write must not depend on it.
	err := j.update(context.WithoutCancel(ctx), func(r *argonv1.BackupJob) {
		r.State, r.Result, r.Ended = state, result, timestamppb.New(j.Now())
		r.Progress, r.Remaining, r.Problem = nil, nil, ""
	})
	if subject := j.spec.GetSubject(); err == nil {
		id := cmp.Or(j.spec.GetSubjectId(), backupplan.SubjectID(j.View.State(), subject))
		j.RecordEvent(ctx, severity, cmp.Or(subject.GetKind(), catalog.KindCluster), id, subject.GetName(),
			record.FormatEnum(j.spec.GetType())+"-"+record.FormatEnum(state), backupplan.Describe(j.spec)+": "+result)
	}
	return err
}

// requeue releases the job's slots until its next attempt, so that it does not delay other subjects.
func (j *job) requeue(ctx context.Context, failure error) error {
	j.setProblem(failure.Error())
	return j.update(context.WithoutCancel(ctx), func(r *argonv1.BackupJob) {
		r.State, r.ServerId, r.Ended = record.JobQueued, "", timestamppb.New(j.Now())
		r.Progress, r.Remaining = nil, nil
	})
}

// warnf adds a warning to the job, unless it has the warning already.
func (j *job) warnf(format string, args ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	text := oneLine(fmt.Sprintf(format, args...), maxTextBytes)
	if len(j.warnings) >= maxWarnings {
		j.Log.Warn("backup job has a warning", "job", j.spec.GetMeta().GetName(), "warning", text)
		text = "further warnings are in the log of the job's server"
	}
	if !slices.Contains(j.warnings, text) {
		j.warnings = append(j.warnings, text)
	}
}

func (j *job) setProblem(text string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.problem = oneLine(text, maxTextBytes)
}

// oneLine converts text from a target or a hook to one line of at most limit bytes.
func oneLine(text string, limit int) string {
	return fieldlimit.TruncateTo(strings.Join(strings.FieldsFunc(text, unicode.IsControl), "; "), limit)
}

// meter tracks the progress of a job's current phase. It is safe for concurrent use.
type meter struct {
	mu          sync.Mutex
	phase       string
	started     time.Time
	done, total int64
}

// set reports absolute progress. A new phase restarts the estimate.
func (m *meter) set(phase string, done, total int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if phase != m.phase {
		m.started = time.Now()
	}
	m.phase, m.done, m.total = phase, done, total
}

func (m *meter) add(done, total int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done, m.total = m.done+done, m.total+total
}

// read returns the progress, and the remaining time at the phase's average rate if that is known.
func (m *meter) read(now time.Time) (*argonv1.Progress, *durationpb.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	progress := &argonv1.Progress{Phase: cmp.Or(m.phase, "starting"), DoneBytes: uint64(m.done), TotalBytes: uint64(max(m.done, m.total))}
	if m.done <= 0 || m.done >= m.total {
		return progress, nil
	}
	return progress, durationpb.New(time.Duration(float64(now.Sub(m.started)) * float64(m.total-m.done) / float64(m.done)).
		Round(time.Second))
}
