package machine

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func cloneCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.CloneMachineRequest{}
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "clone NAME NEWNAME",
		Short: "Make another machine that goes on from a checkpoint",
		Long: `Makes another machine whose disks are clones of a checkpoint's, and lets it go
on from that checkpoint's memory. It has an id and hardware addresses of its
own; what runs in it knows of neither before it boots (docs/concepts.md).`,
		Example:           "  argon machine clone web web-test --from before-upgrade",
		Args:              command.Takes("NAME", "NEWNAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().StringVar(&req.Checkpoint, "from", "", "from this `CHECKPOINT` of it")
	cmd.Flags().StringVar(&req.Server, "on", "", "on this `SERVER`")
	completion.Flag(sess, cmd, "from", completion.CheckpointNames)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if req.GetCheckpoint() == "" {
			return command.Usagef(cmd, "--from is missing: name a checkpoint")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name, req.Clone = args[0], args[1]
		res, err := session.CallWithProgress(ctx, sess, "cloning machine "+req.GetName(), c.Machines.CloneMachine, req)
		if err != nil {
			return err
		}
		sess.Warn(res.GetNotes())
		return waitAndPrint(ctx, sess, c, req.GetClone(), wait, UntilRunning(), *f)
	})
	return cmd
}

func copyCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	req := &argonv1.CopyMachineRequest{}
	cmd := &cobra.Command{
		Use:   "copy NAME COPY",
		Short: "Make another machine with copies of a machine's disks",
		Long: `Makes another machine like a machine, with copies of its disks as they are now:
those of a machine that runs are as after a power cut, or at rest if its guest
agent answers. The copy is there at once; its data come in the background,
unless it is --linked. It has hardware addresses of its own and publishes no
ports. To go on from a machine's memory, use "clone".`,
		Example: `  argon machine copy web web2
  argon machine copy template web3 --linked --no-wait
  argon machine copy db db-test --stopped`,
		Args:              command.Takes("NAME", "COPY"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().BoolVar(&req.Linked, "linked", false, "keep reading from a snapshot of the other's disks, which can't be removed before")
	cmd.Flags().BoolVar(&req.Stopped, "stopped", false, "do not start it")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name, req.Copy = args[0], args[1]
		res, err := session.CallWithProgress(ctx, sess, "copying machine "+req.GetName(), c.Machines.CopyMachine, req)
		if err != nil {
			return err
		}
		for _, note := range res.GetNotes() {
			fmt.Fprintln(sess.Err, "note: "+note)
		}
		return showNew(ctx, sess, c, res.GetMachine(), req.GetStopped(), wait, *f)
	})
	return cmd
}
