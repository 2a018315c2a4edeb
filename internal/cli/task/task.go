// Package task implements the commands that list and cancel long operations.
package task

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// NewCommand returns the "task" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("task", "List and cancel long operations",
		`  argon task ls --state running
  argon task cancel 01jb8w5d3kq7r2m9x4t6v0c1ze`,
		listCommand(sess), showCommand(sess), cancelCommand(sess))
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List tasks, newest first",
		Example: `  argon task ls
  argon task ls --state failed -o json`,
		Args: command.Takes(),
	}
	req := &argonv1.ListTasksRequest{}
	cliflag.AddEnum(cmd, &req.States, "state", "in this `STATE`")
	return crud.PrintList(sess, cmd, columns(sess), func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.Task, error) {
		return list(ctx, c, req)
	})
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a task",
		Example:           "  argon task show 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, names),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Tasks.GetTask(ctx, &argonv1.GetTaskRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetTask(), columns(sess), details())
	})
	return cmd
}

func cancelCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cancel NAME",
		Short: "Cancel a running task",
		Long: `Requests the cancellation of a task, and does not wait for the task to end.
You need the role that starting the task requires.`,
		Example:           "  argon task cancel 01jb8w5d3kq7r2m9x4t6v0c1ze",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, names),
	}
	return crud.PrintOne(sess, cmd, columns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Task, error) {
		res, err := c.Tasks.CancelTask(ctx, &argonv1.CancelTaskRequest{Name: args[0]})
		return res.GetTask(), err
	})
}

func list(ctx context.Context, c *client.Client, req *argonv1.ListTasksRequest) ([]*argonv1.Task, error) {
	return query.Collect(client.All(ctx, c.Tasks.ListTasks, req, (*argonv1.ListTasksResponse).GetTasks))
}

func names(ctx context.Context, c *client.Client) ([]string, error) {
	tasks, err := list(ctx, c, &argonv1.ListTasksRequest{})
	return completion.RecordNames(tasks, func(t *argonv1.Task) *argonv1.Task { return t }), err
}

type column = output.Column[*argonv1.Task]

func columns(sess *session.Session) []column {
	return []column{
		output.Text("name", func(t *argonv1.Task) string { return t.GetMeta().GetName() }),
		output.Text("description", (*argonv1.Task).GetDescription),
		{Name: "state", Value: state},
		output.Text("started by", (*argonv1.Task).GetStartedBy),
		output.Text("age", func(t *argonv1.Task) string { return output.Age(sess.Now(), t.GetMeta().GetCreated()) }),
		output.Text("detail", func(t *argonv1.Task) string { return cmp.Or(t.GetResult(), progress(t)) }),
	}
}

func details() []column {
	return []column{
		output.Text("project", project),
		output.Text("started", func(t *argonv1.Task) string { return output.Time(t.GetMeta().GetCreated()) }),
		output.Text("ended", func(t *argonv1.Task) string { return output.Time(t.GetEnded()) }),
		output.Text("canceled by", (*argonv1.Task).GetCanceledBy),
	}
}

func project(t *argonv1.Task) string {
	if !t.GetInProject() {
		return ""
	}
	return record.ProjectName(t.GetMeta().GetProject())
}

func state(t *argonv1.Task) output.Cell {
	cell := output.Plain(record.FormatEnum(t.GetState()))
	switch t.GetState() {
	case argonv1.TaskState_TASK_STATE_SUCCEEDED:
		cell.Color = output.Green
	case argonv1.TaskState_TASK_STATE_FAILED:
		cell.Color = output.Red
	case argonv1.TaskState_TASK_STATE_RUNNING:
		if cell.Color = output.Yellow; t.GetCanceledBy() != "" {
			cell.Text = "canceling"
		}
	}
	return cell
}

func progress(t *argonv1.Task) string {
	p, amount := t.GetProgress(), ""
	switch {
	case t.GetTotalSteps() > 0:
		amount = fmt.Sprintf("(%d of %d)", t.GetDoneSteps(), t.GetTotalSteps())
	case p.GetTotalBytes() > 0:
		amount = fmt.Sprintf("(%s of %s)", output.Bytes(p.GetDoneBytes()), output.Bytes(p.GetTotalBytes()))
	case p.GetDoneBytes() > 0:
		amount = "(" + output.Bytes(p.GetDoneBytes()) + ")"
	}
	return strings.TrimSpace(p.GetPhase() + " " + amount)
}

// Await shows the progress of a task until it ends. It returns an error unless the task succeeds.
func Await(ctx context.Context, sess *session.Session, c *client.Client, name string) error {
	line := sess.StartProgress("task " + name)
	defer line.Stop()
	var t *argonv1.Task
	err := watch.Poll(ctx, func() (bool, error) {
		res, err := c.Tasks.GetTask(ctx, &argonv1.GetTaskRequest{Name: name})
		if t = res.GetTask(); t.GetState() != argonv1.TaskState_TASK_STATE_RUNNING {
			return true, err
		}
		line.Set(t.GetDescription() + ": " + progress(t))
		return false, nil
	})
	switch {
	case err != nil:
		return fmt.Errorf("wait for task %s: %w", name, err)
	case t.GetState() != argonv1.TaskState_TASK_STATE_SUCCEEDED:
		return fmt.Errorf("task %s (%s) %s: %s", name, t.GetDescription(), state(t).Text, t.GetResult())
	}
	return nil
}
