package backup

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func jobCommand(sess *session.Session) *cobra.Command {
	return command.Group("job", "List, follow and cancel backup and restore jobs",
		"  argon backup job ls --state running\n  argon backup job cancel 01jb8w5d3kq7r2m9x4t6v0c1ze",
		jobListCommand(sess), jobShowCommand(sess), jobWaitCommand(sess), jobCancelCommand(sess))
}

func jobListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls", Short: "List jobs, oldest first",
		Example: "  argon backup job ls\n  argon backup job ls --state failed", Args: command.NoArgs,
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListBackupJobsRequest{}
	cliflag.AddEnum(cmd, &req.States, "state", "in this `STATE`")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		jobs, err := listJobs(ctx, c, req)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, jobs, jobColumns(sess.Now()))
	})
	return cmd
}

func jobShowCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show ID", Short: "Show a job", Example: "  argon backup job show 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args: command.Takes("ID"), ValidArgsFunction: completion.Args(sess, jobNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Backups.GetBackupJob(ctx, &argonv1.GetBackupJobRequest{Name: args[0]})
		if err != nil {
			return err
		}
		j := res.GetJob()
		servers, _ := query.ServersByID(ctx, c) // Project members may not list servers.
		if err := output.ShowOne(sess.Out, *f, j, jobColumns(sess.Now()), jobDetails(j, servers)); err != nil {
			return err
		}
		return appendTable(sess, *f, j.GetEntries(), entryColumns(sess.Now()))
	})
	return cmd
}

func jobWaitCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait ID", Short: "Follow a job until it ends",
		Long:    "Shows a job's progress and result. The command fails unless the job succeeds.",
		Example: "  argon backup job wait 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args:    command.Takes("ID"), ValidArgsFunction: completion.Args(sess, jobNames),
	}
	follow := newFollower(sess, cmd, ended)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Backups.GetBackupJob(ctx, &argonv1.GetBackupJobRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return follow.one(ctx, c, res.GetJob())
	})
	return cmd
}

func jobCancelCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "cancel ID...", Short: "Cancel jobs",
		Long: "Requests the cancellation of jobs, " +
			"and does not wait for them to end. Subjects\nthat a job has already restored are kept.",
		Example: "  argon backup job cancel 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args:    command.TakesSome("ID"), ValidArgsFunction: completion.Each(sess, jobNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "canceling job %s", func(name string) error {
				_, err := c.Backups.CancelBackupJob(ctx, &argonv1.CancelBackupJobRequest{Name: name})
				return err
			})
		}),
	}
}

func listJobs(ctx context.Context, c *client.Client, req *argonv1.ListBackupJobsRequest) ([]job, error) {
	return query.Collect(client.All(ctx, c.Backups.ListBackupJobs, req, (*argonv1.ListBackupJobsResponse).GetJobs))
}

func jobColumns(now time.Time) []output.Column[job] {
	return []output.Column[job]{
		output.Text("id", func(j job) string { return j.GetMeta().GetName() }),
		output.Text("type", func(j job) string { return record.FormatEnum(j.GetType()) }),
		output.Text("subject", jobSubject),
		{Name: "state", Value: jobState},
		output.Text("age", func(j job) string { return output.Age(now, j.GetMeta().GetCreated()) }),
		output.Text("detail", func(j job) string {
			if ended(j) {
				return j.GetResult()
			}
			return formatProgress(j)
		}),
	}
}

// jobSubject names the workload, the policy or the target on which a job works.
func jobSubject(j job) string {
	switch {
	case j.GetSubject().GetKind() != "":
		return record.FormatSubject(j.GetSubject())
	case j.GetPolicy() != "":
		return "policy/" + j.GetPolicy()
	}
	return "target/" + j.GetTarget()
}

func jobState(j job) output.Cell {
	cell := output.Plain(record.FormatEnum(j.GetState()))
	switch j.GetState() {
	case record.JobSucceeded:
		cell.Color = output.Green
	case record.JobFailed:
		cell.Color = output.Red
	case record.JobQueued, record.JobRunning:
		if cell.Color = output.Yellow; j.GetCancelRequested() {
			cell.Text = "canceling"
		}
	}
	return cell
}

// formatProgress describes the current phase of an active job. It derives the rate from the server's
// estimate, so that the two agree.
func formatProgress(j job) string {
	done, total := j.GetProgress().GetDoneBytes(), j.GetProgress().GetTotalBytes()
	amount, outlook := formatBytes(done, ""), j.GetProblem()
	if total > 0 {
		amount = output.Bytes(done) + " of " + output.Bytes(total)
	}
	if left := j.GetRemaining().AsDuration(); outlook == "" && left > 0 && total > done {
		rate := float64(total-done) / left.Seconds()
		outlook = fmt.Sprintf("%s/s, %s left", output.Bytes(uint64(rate)), output.Duration(max(left.Round(time.Second), time.Second)))
	}
	return join(", ", j.GetProgress().GetPhase(), amount, outlook)
}

func jobDetails(j job, serverNames map[string]string) (d output.Fields[job]) {
	d.Add("target", j.GetTarget())
	d.Add("policy", j.GetPolicy())
	d.Add("server", serverNames[j.GetServerId()])
	if j.GetAttempt() > 1 {
		d.Add("attempt", fmt.Sprint(j.GetAttempt()))
	}
	d.Add("started by", j.GetStartedBy())
	d.Add("started", output.Time(j.GetStarted()))
	d.Add("ended", output.Time(j.GetEnded()))
	d.Add("consistency", join(": ", formatConsistency(j.GetConsistency()), j.GetConsistencyDetail()))
	d.Add("read", formatBytes(j.GetReadBytes(), ""))
	d.Add("uploaded", formatBytes(j.GetUploadedBytes(), ""))
	d.Add("comment", j.GetComment())
	for _, w := range j.GetWarnings() {
		d.Add("warning", w)
	}
	return d
}

func entryColumns(now time.Time) []output.Column[entry] {
	return []output.Column[entry]{
		output.Text("subject", func(e entry) string { return record.FormatSubject(e.GetSubject()) }),
		output.Text("backup", entry.GetBackupId),
		output.Text("data age", func(e entry) string { return output.Age(now, e.GetTime()) }),
		{Name: "result", Value: func(e entry) output.Cell {
			switch {
			case entryFailed(e):
				return output.Cell{Text: cmp.Or(e.GetError(), "no backup"), Color: output.Red}
			case e.GetRestored():
				return output.Cell{Text: "restored", Color: output.Green}
			}
			return output.Plain(e.GetError())
		}},
	}
}
