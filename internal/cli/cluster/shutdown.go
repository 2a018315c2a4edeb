package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// shutdownContinues tells the user what to do after the command has stopped waiting.
const shutdownContinues = "the shutdown continues: " +
	"wait for it with `argon cluster shutdown`, or undo it with `argon cluster shutdown --cancel`"

func shutdownCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	var sure confirm.Flag
	var cancel bool
	cmd := &cobra.Command{
		Use:   "shutdown",
		Short: "Stop all workloads so that the servers can be powered off",
		Long: `Gracefully stops all machines and app instances, lowest priority first and
without migrations. When the command succeeds, the servers can be powered off.
Interrupting the command does not interrupt the shutdown.

Desired states do not change. The workloads start again, highest priority
first, once all reachable servers have restarted, or five minutes after only
some have. To start them without restarting a server, use --cancel.`,
		Example: `  argon cluster shutdown --yes --timeout 3m
  argon cluster shutdown --cancel`,
		Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVar(&cancel, "cancel", false, "cancel the shutdown and start the workloads again")
	wait.AddBounded(cmd, 30*time.Minute)
	sure.Add(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch bounded := cmd.Flags().Changed("timeout"); {
		case cancel && (bounded || wait.NoWait):
			return command.Usagef(cmd, "--cancel does not wait, so it cannot be combined with --timeout or --no-wait")
		case bounded && wait.NoWait:
			return command.Usagef(cmd, "--timeout cannot be combined with --no-wait")
		case wait.Timeout <= 0:
			return command.Usagef(cmd, "invalid --timeout %v (want a positive duration)", wait.Timeout)
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if cancel {
			return cancelShutdown(ctx, sess, c, *f)
		}
		err := confirm.Ask(ctx, sess, sure, []string{"all machines and app instances in the cluster will be stopped"},
			"shutdown")
		if err != nil {
			return fmt.Errorf("shut down cluster: %w", err)
		}
		return shutDown(ctx, sess, c, wait, *f)
	})
	return cmd
}

func shutDown(ctx context.Context, sess *session.Session, c *client.Client, wait cliflag.Wait, f output.Format) error {
	res, err := c.Cluster.ShutDownCluster(ctx, &argonv1.ShutDownClusterRequest{})
	if err != nil {
		return err
	}
	progress := res.GetShutdown()
	if !wait.NoWait {
		if progress, err = waitShutdown(ctx, sess, c, progress, wait.Timeout); err != nil {
			if ctx.Err() != nil {
				fmt.Fprintln(sess.Err, shutdownContinues)
			}
			return err
		}
	}
	for _, name := range progress.GetUnreachableServers() {
		sess.Warn([]string{fmt.Sprintf("server %s is unreachable, so its workloads may not have stopped", name)})
	}
	if f != output.Table {
		return output.PrintData(sess.Out, f, progress)
	}
	fmt.Fprintln(sess.Out, describeShutdown(progress))
	return nil
}

func cancelShutdown(ctx context.Context, sess *session.Session, c *client.Client, f output.Format) error {
	res, err := c.Cluster.CancelClusterShutdown(ctx, &argonv1.CancelClusterShutdownRequest{})
	switch {
	case err != nil:
		return err
	case f != output.Table:
		return output.PrintData(sess.Out, f, res)
	case res.GetCanceled():
		fmt.Fprintln(sess.Out, "shutdown canceled; workloads are starting by priority")
	default:
		fmt.Fprintln(sess.Out, "no shutdown to cancel")
	}
	return nil
}

// waitShutdown waits until all workloads have stopped, and shows those that remain.
func waitShutdown(
	ctx context.Context, sess *session.Session, c *client.Client, last *argonv1.ShutdownProgress, timeout time.Duration,
) (*argonv1.ShutdownProgress, error) {
	p := sess.StartProgress(describeShutdown(last))
	defer p.Stop()
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	problem, logged := "", ""
	for last.GetPhase() == record.ShutdownStopping {
		text := describeShutdown(last) + problem
		if p.Set(text); text != logged && !output.IsTerminal(sess.Err) { // A script's log has no spinner.
			fmt.Fprintln(sess.Err, text)
			logged = text
		}
		select {
		case <-time.After(watch.PollInterval):
		case <-bounded.Done():
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			return nil, fmt.Errorf("shut down cluster: timed out after %v while %s%s; %s",
				timeout, describeShutdown(last), problem, shutdownContinues)
		}
		switch s, err := c.Cluster.Status(bounded, &argonv1.StatusRequest{}); {
		case bounded.Err() != nil:
		case err != nil && !watch.IsTransient(err) && connect.CodeOf(err) != connect.CodeCanceled: // The user did not cancel the call.
			return nil, err
		case err != nil || s.GetState() != argonv1.ClusterState_CLUSTER_STATE_READY:
			problem = " (the cluster is not responding)" // The status may predate the request.
		default:
			last, problem = s.GetShutdown(), ""
		}
	}
	if last.GetPhase() != record.ShutdownStopped {
		return nil, errors.New("shut down cluster: the shutdown was canceled or the servers have restarted; workloads are starting again")
	}
	return last, nil
}

// describeShutdown returns a one-line description of a shutdown's progress.
func describeShutdown(p *argonv1.ShutdownProgress) string {
	switch {
	case p.GetPhase() == record.ShutdownStarting:
		return "ending; starting workloads by priority"
	case p.GetPhase() == record.ShutdownStopped && len(p.GetUnreachableServers()) > 0:
		return "all workloads on reachable servers have stopped; the servers can be powered off"
	case p.GetPhase() == record.ShutdownStopped:
		return "all workloads have stopped; the servers can be powered off"
	}
	if p.GetRemaining() == 0 {
		return "stopping workloads"
	}
	text, names := "stopping "+english.Plural(int(p.GetRemaining()), "workload", ""), p.GetRemainingNames()
	if len(names) == 0 {
		return text
	}
	if text += ": " + strings.Join(names, ", "); len(names) < int(p.GetRemaining()) {
		text += ", ..."
	}
	return text
}

func statusShutdown(s *argonv1.StatusResponse) output.Cell {
	text := describeShutdown(s.GetShutdown())
	if s.GetShutdown().GetPhase() != record.ShutdownStarting {
		text += " (undo with `argon cluster shutdown --cancel`)"
	}
	return output.Cell{Text: text, Color: output.Yellow}
}
