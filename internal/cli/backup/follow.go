package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

// follower waits for jobs and prints their outcome.
type follower struct {
	cliflag.Wait
	sess   *session.Session
	format *output.Format
	// done reports whether the wait for a job is over.
	done func(job) bool
}

func newFollower(sess *session.Session, cmd *cobra.Command, done func(job) bool) *follower {
	f := &follower{sess: sess, format: cliflag.AddFormat(cmd), done: done}
	cmd.Flags().DurationVar(&f.Timeout, "timeout", 0, "maximum time to wait; the job continues afterwards (default: no limit)")
	return f
}

// addFollower adds the flags of a command that starts jobs.
func addFollower(sess *session.Session, cmd *cobra.Command) *follower {
	f := newFollower(sess, cmd, func(j job) bool { return ended(j) || onlyCopying(j) })
	cmd.Flags().BoolVar(&f.NoWait, "no-wait", false, "return without waiting")
	cmd.MarkFlagsMutuallyExclusive("no-wait", "timeout")
	return f
}

func ended(j job) bool { return !record.JobActive(j) }

// onlyCopying reports whether a live restore has an outcome for each subject, and is still copying the
// data of some. A drill is excluded, because its verdict comes later.
func onlyCopying(j job) bool {
	pending := func(e entry) bool { return !e.GetRestored() && e.GetError() == "" && e.GetBackupId() != "" }
	return !ended(j) && j.GetOptions().GetLive() && j.GetType() != record.JobDrill &&
		slices.ContainsFunc(j.GetEntries(), entry.GetRestored) && !slices.ContainsFunc(j.GetEntries(), pending)
}

func entryFailed(e entry) bool {
	return e.GetError() != backupplan.Skipped && (e.GetError() != "" || e.GetBackupId() == "")
}

// one follows a single job, which JSON and YAML output shows as an object.
func (f *follower) one(ctx context.Context, c *client.Client, j job) error {
	jobs := []job{j}
	err := f.follow(ctx, c, jobs)
	if *f.format == output.Table {
		return err
	}
	return cmp.Or(err, output.PrintData(f.sess.Out, *f.format, jobs[0]))
}

// all follows several jobs, which JSON and YAML output shows as a list.
func (f *follower) all(ctx context.Context, c *client.Client, jobs []job) error {
	err := f.follow(ctx, c, jobs)
	if *f.format == output.Table {
		return err
	}
	return cmp.Or(err, output.PrintList(f.sess.Out, *f.format, jobs, nil))
}

// follow waits for each job in turn, and replaces it with its latest version.
func (f *follower) follow(ctx context.Context, c *client.Client, jobs []job) (last error) {
	if f.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, f.Timeout)
		defer cancel()
	}
	for i := range jobs {
		var err error
		if jobs[i], err = f.await(ctx, c, jobs[i]); err != nil {
			return f.sess.LastError(last, f.detached(err, jobs[i:]))
		}
		last = f.sess.LastError(last, f.report(jobs[i]), failure(jobs[i]))
	}
	return last
}

// await shows a job's progress until the wait is over, and returns the last version received.
func (f *follower) await(ctx context.Context, c *client.Client, j job) (job, error) {
	if f.NoWait || f.done(j) {
		return j, nil
	}
	progress := f.sess.StartProgress(jobSubject(j))
	defer progress.Stop()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	err := watch.Resumable[argonv1.WatchBackupJobRequest, argonv1.WatchBackupJobResponse]{
		Open: c.Backups.WatchBackupJob, Req: &argonv1.WatchBackupJobRequest{Name: j.GetMeta().GetName()},
		Advance: func(*argonv1.WatchBackupJobResponse) bool { return true },
		Show: func(res *argonv1.WatchBackupJobResponse) error {
			if problem := res.GetJob().GetProblem(); problem != "" && problem != j.GetProblem() && !output.CanRedraw(f.sess.Err) {
				warn(f.sess, []string{problem})
			}
			if j = res.GetJob(); f.done(j) {
				stop()
			}
			progress.Set(jobSubject(j) + ": " + cmp.Or(formatProgress(j), jobState(j).Text))
			return ctx.Err()
		},
	}.Run(ctx)
	if f.done(j) {
		return j, nil
	}
	return j, cmp.Or(err, ctx.Err(), io.ErrUnexpectedEOF)
}

// detached returns the error for a wait that ended before the jobs did.
func (f *follower) detached(cause error, jobs []job) error {
	why := command.DescribeError(cause)
	if errors.Is(cause, context.DeadlineExceeded) && f.Timeout != 0 {
		why = "timed out after " + output.Duration(f.Timeout)
	}
	if len(jobs) > 1 {
		return fmt.Errorf("%s; the jobs continue: see `argon backup job ls`", why)
	}
	return fmt.Errorf("%s; the job continues: follow it with `argon backup job wait %s`, or stop it with `argon backup job cancel %[2]s`",
		why, jobs[0].GetMeta().GetName())
}

// report prints a job's warnings, its entries, and its result unless that is an error.
func (f *follower) report(j job) error {
	warn(f.sess, j.GetWarnings())
	if *f.format != output.Table {
		return nil
	}
	if (j.GetType() == record.JobRecover || j.GetType() == record.JobDrill) && !f.NoWait {
		if err := output.WriteTable(output.NewSheet(f.sess.Out), j.GetEntries(), entryColumns(f.sess.Now())); err != nil {
			return err
		}
	}
	wait := "follow it with `argon backup job wait " + j.GetMeta().GetName() + "`"
	switch {
	case onlyCopying(j):
		fmt.Fprintln(f.sess.Out, title(j)+": copying continues in the background\n"+wait)
	case !ended(j):
		fmt.Fprintln(f.sess.Out, title(j)+" started\n"+wait)
	case j.GetState() != record.JobSucceeded:
	case j.GetType() == record.JobBackup: // The result has the backup's ID, but not its subject.
		fmt.Fprintln(f.sess.Out, output.EscapeLine(jobSubject(j)+": "+j.GetResult()))
	default:
		fmt.Fprintln(f.sess.Out, output.EscapeLine(j.GetResult()))
	}
	return nil
}

// title names a job, as in "restore of machine/web". The title of a backup includes the backup's ID.
func title(j job) string {
	noun := record.FormatEnum(j.GetType())
	switch j.GetType() {
	case record.JobBackup:
		noun += " " + j.GetMeta().GetName()
	case record.JobVerify:
		noun = "verification"
	case record.JobRecover:
		noun = "recovery"
	}
	return noun + " of " + output.EscapeLine(jobSubject(j))
}

// failure returns an error if a job was canceled, has failed, or can no longer succeed.
func failure(j job) error {
	switch {
	case j.GetState() == record.JobFailed:
		return fmt.Errorf("%s failed: %s", title(j), j.GetResult())
	case j.GetState() == record.JobCanceled:
		return fmt.Errorf("%s was canceled", title(j))
	case onlyCopying(j) && slices.ContainsFunc(j.GetEntries(), entryFailed):
		return fmt.Errorf("%s failed for some subjects: see `argon backup job show %s`", title(j), j.GetMeta().GetName())
	}
	return nil
}
