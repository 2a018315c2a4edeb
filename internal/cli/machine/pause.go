package machine

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func pauseCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "pause NAME",
		Short: "Pause a machine's vCPUs",
		Long: `Pauses a machine until "argon machine unpause". Its memory stays on its server;
use "argon machine suspend" to free it. If the server fails, the machine boots
on another server and is no longer paused.`,
		Example:           "  argon machine pause web",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if _, err := c.Machines.PauseMachine(ctx, &argonv1.PauseMachineRequest{Name: args[0]}); err != nil {
			return err
		}
		return waitAndPrint(ctx, sess, c, args[0], wait, waitGoal{client.IsPaused, argonv1.DesiredState_DESIRED_STATE_RUNNING}, *f)
	})
	return cmd
}

func unpauseCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:               "unpause NAME",
		Short:             "Continue a paused machine",
		Example:           "  argon machine unpause web",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if _, err := c.Machines.UnpauseMachine(ctx, &argonv1.UnpauseMachineRequest{Name: args[0]}); err != nil {
			return err
		}
		unpaused := waitGoal{client.IsRunning, argonv1.DesiredState_DESIRED_STATE_RUNNING}
		return waitAndPrint(ctx, sess, c, args[0], wait, unpaused, *f)
	})
	return cmd
}
