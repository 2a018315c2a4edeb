package machine

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/checkpoint"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func checkpointCommand(sess *session.Session) *cobra.Command {
	var name string
	cmd := &cobra.Command{
		Use:   "checkpoint NAME",
		Short: "Keep a machine's memory and disks as they are at one instant",
		Long: `Keeps the memory, the devices and all disks of a running machine as they are at
one instant. The machine stands still only while snapshots of its disks are
taken; its memory is written while it goes on, where the server's kernel lets it
(see argon checkpoint show). It can be resumed from there on any server.`,
		Example:           "  argon machine checkpoint web\n  argon machine checkpoint web --name before-upgrade",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&name, "name", "", "what to call it (default: the machine's name and the time)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := session.CallWithProgress(ctx, sess, "taking a checkpoint of machine "+args[0], c.Machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: args[0], Checkpoint: name})
		if err != nil {
			return err
		}
		return checkpoint.Print(sess, *f, res.GetCheckpoint())
	})
	return cmd
}

func suspendCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "suspend NAME",
		Short: "Put a machine's memory into the store and free its server's",
		Long: `Stops a machine where it is, writes its memory to the store, and frees its
server's. argon machine resume lets it go on exactly there, on any server. Where
that fails the machine runs on.`,
		Example:           "  argon machine suspend web",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := session.CallWithProgress(ctx, sess, "suspending machine "+args[0], c.Machines.SuspendMachine, &argonv1.SuspendMachineRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return printMachine(sess, *f, res.GetMachine())
	})
	return cmd
}

func resumeCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ResumeMachineRequest{}
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "resume NAME",
		Short: "Let a machine go on where it was suspended, or from a checkpoint",
		Long: `Lets a suspended machine go on where it was. With --from a stopped machine goes
on from a checkpoint: its disks become what they were then, and what was written
to them since is gone. The whole checkpoint is checked before anything is
changed.`,
		Example: `  argon machine resume web
  argon machine resume web --from before-upgrade --on s2`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().StringVar(&req.Checkpoint, "from", "", "from this `CHECKPOINT`")
	cmd.Flags().StringVar(&req.Server, "on", "", "on this `SERVER`")
	completion.Flag(sess, cmd, "from", completion.CheckpointNames)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		if _, err := session.CallWithProgress(ctx, sess, "resuming machine "+req.GetName(), c.Machines.ResumeMachine, req); err != nil {
			return err
		}
		return waitAndPrint(ctx, sess, c, req.GetName(), wait, UntilRunning(), *f)
	})
	return cmd
}
