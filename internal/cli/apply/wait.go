package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/task"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

const goalRemoved = "removed"

// NewWaitCommand returns the "argon wait" command.
func NewWaitCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "wait KIND NAME",
		Short: "Wait until a resource is ready or removed",
		Long: `Waits until a resource of any kind has reached the state that its spec asks for.
The command fails at once if the resource reports a failure, such as an update
that was rolled back. A wait for the value of a field ignores failures.

For a task, the command waits for its end, and fails unless it has succeeded.`,
		Example: `  argon wait app web
  argon wait volume data --for removed
  argon wait machine db --for status.state=stopped --timeout 1h`,
		Args:              command.Takes("KIND", "NAME"),
		ValidArgsFunction: cobra.FixedCompletions(append(schema.Kinds(), catalog.KindTask), cobra.ShellCompDirectiveNoFileComp),
	}
	goal := cmd.Flags().String("for", schema.Ready, "`GOAL` of the wait: ready, failed, removed or FIELD=VALUE")
	timeout := cmd.Flags().Duration("timeout", 10*time.Minute, "give up after this time; 0 means no limit")
	completion.Words(cmd, "for", schema.Ready, schema.Failed, goalRemoved)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		ctx, cancel := context.WithTimeout(ctx, cmp.Or(*timeout, math.MaxInt64))
		defer cancel()
		if args[0] == catalog.KindTask {
			if cmd.Flags().Changed("for") {
				return command.Usagef(cmd, "--for does not apply to a task")
			}
			return task.Await(ctx, sess, c, args[1])
		}
		kind, err := standardKind(args[0])
		if err != nil {
			return err
		}
		if _, err := remaining(schema.New(kind), *goal); err != nil {
			return command.Usagef(cmd, "--for: %v", err)
		}
		return wait(ctx, sess, c, &argonv1.WatchResourcesRequest{Kind: kind, Name: args[1]}, *goal)
	})
	return cmd
}

func wait(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.WatchResourcesRequest, goal string) error {
	subject, state := schema.Noun(req.GetKind())+" "+req.GetName(), "no response"
	progress, lastMissed := sess.StartProgress(subject), time.Now()
	err := watch.Until(ctx, c.Resources.WatchResources, req, func(res *argonv1.WatchResourcesResponse) (_ bool, err error) {
		r := schema.Unwrap(res.GetResources()[0])
		if state, err = remaining(r, goal); state != "" {
			lastMissed = time.Now()
		} else if isRecent(schema.Condition(r, goal).GetSince().AsTime()) && isRecent(lastMissed) { // The clocks may differ.
			state = "just started"
		}
		progress.Set(subject + ": " + state)
		return state == "", err
	})
	progress.Stop()
	switch gone := client.DetailOf(err); {
	case goal == goalRemoved && gone.GetReason() == argonv1.ErrorReason_ERROR_REASON_NOT_FOUND && gone.GetKind() == req.GetKind():
	case errors.Is(err, context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded:
		return fmt.Errorf("timed out waiting for %s: %s", subject, state)
	case err != nil:
		return err
	}
	fmt.Fprintf(sess.Out, "%s: %s\n", subject, goal)
	return nil
}

func isRecent(t time.Time) bool { return time.Since(t) < appplan.MinHealthyTime }

// remaining describes a resource that has yet to reach a goal. It returns "" once the resource has reached it.
func remaining(r schema.Object, goal string) (string, error) {
	if path, value, ok := strings.Cut(goal, "="); ok {
		if matches, err := schema.Matches(r, path, value); matches || err != nil {
			return "", err
		}
		return path + " is not " + value, nil
	}
	switch failure := schema.Failure(r); {
	case !slices.Contains([]string{schema.Ready, schema.Failed, goalRemoved}, goal):
		return "", fmt.Errorf("invalid goal %q (want ready, failed, removed or FIELD=VALUE)", goal)
	case schema.Condition(r, goal).GetHolds():
		return "", nil
	case goal == schema.Ready && failure != nil:
		return "", failure
	}
	return cmp.Or(schema.Condition(r, schema.Ready).GetMessage(), "not "+goal), nil
}
