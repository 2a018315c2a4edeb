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
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func checkpointCommand(sess *session.Session) *cobra.Command {
	var name string
	cmd := &cobra.Command{
		Use:   "checkpoint NAME",
		Short: "Take a checkpoint of a machine's memory and disks",
		Long: `Saves the memory, device state and all disks of a running machine at a single
point in time. The machine is paused only while its disks are snapshotted. If
the server's kernel supports it, memory is saved while the machine runs (see
argon checkpoint show). The checkpoint can be resumed on any server.`,
		Example:           "  argon machine checkpoint web\n  argon machine checkpoint web --name before-upgrade",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&name, "name", "", "name of the checkpoint (default: the machine's name and the time)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := session.CallWithProgress(ctx, sess, "taking a checkpoint of machine "+args[0],
			c.Machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: args[0], Checkpoint: name})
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
		Short: "Suspend a machine to disk and free its memory",
		Long: `Pauses a machine, saves its memory to the store, and frees the memory on its
server. argon machine resume continues it from the same point, on any server. If
the suspend fails, the machine keeps running.`,
		Example:           "  argon machine suspend web",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	return crud.PrintOne(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Machine, error) {
		res, err := session.CallWithProgress(ctx, sess, "suspending machine "+args[0], c.Machines.SuspendMachine,
			&argonv1.SuspendMachineRequest{Name: args[0]})
		return res.GetMachine(), err
	})
}

func resumeCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ResumeMachineRequest{}
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "resume NAME",
		Short: "Resume a suspended or paused machine, or restore a checkpoint",
		Long: `Resumes a suspended machine. With --from, a stopped machine resumes from a
checkpoint: its disks are rolled back, and all later writes are lost. The whole
checkpoint is verified before anything is changed.`,
		Example: `  argon machine resume web
  argon machine resume web --from before-upgrade --on s2`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().StringVar(&req.Checkpoint, "from", "", "resume from this `CHECKPOINT`")
	cmd.Flags().StringVar(&req.Server, "on", "", "resume on this `SERVER`")
	completion.Flag(sess, cmd, "from", completion.CheckpointNames)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := session.CallWithProgress(ctx, sess, "resuming machine "+req.GetName(), c.Machines.ResumeMachine, req)
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return waitAndPrint(ctx, sess, c, req.GetName(), wait, UntilRunning(), *f)
	})
	return cmd
}
