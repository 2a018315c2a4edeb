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
	var flags cloneFlags
	cmd := &cobra.Command{
		Use:   "clone NAME NEWNAME",
		Short: "Clone a machine from its disks or from a checkpoint",
		Long: `Creates a machine with the same configuration and its own MAC addresses.

By default the clone gets a copy of the source's disks and boots from them. The
copy of a running machine is crash-consistent, or quiesced if its guest agent
responds. The clone is usable at once and publishes no ports. Its data is copied
in the background, unless --linked is given.

With --checkpoint the clone's disks are linked clones of the checkpoint's disks,
and the clone resumes from the checkpoint's memory. Until the guest reboots, it
keeps the source's hostname and addresses.`,
		Example: `  argon machine clone web web2
  argon machine clone template web3 --linked --no-wait
  argon machine clone db db-test --stopped
  argon machine clone web web-test --checkpoint before-upgrade`,
		Args:              command.Takes("NAME", "NEWNAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	flags.add(sess, cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error { return flags.validate(cmd) }
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		name, clone := args[0], args[1]
		if flags.checkpoint != "" {
			req := &argonv1.CloneMachineRequest{Name: name, Clone: clone, Checkpoint: flags.checkpoint, Server: flags.server}
			res, err := session.CallWithProgress(ctx, sess, "cloning machine "+name, c.Machines.CloneMachine, req)
			if err != nil {
				return err
			}
			sess.Warn(res.GetNotes())
			return waitAndPrint(ctx, sess, c, clone, flags.wait, UntilRunning(), *f)
		}
		req := &argonv1.CopyMachineRequest{Name: name, Copy: clone, Linked: flags.linked, Stopped: flags.stopped}
		res, err := session.CallWithProgress(ctx, sess, "cloning machine "+name, c.Machines.CopyMachine, req)
		if err != nil {
			return err
		}
		for _, note := range res.GetNotes() {
			fmt.Fprintln(sess.Err, "note: "+note)
		}
		return showNew(ctx, sess, c, res.GetMachine(), flags.stopped, flags.wait, *f)
	})
	return cmd
}

// cloneFlags holds the flags of "argon machine clone".
type cloneFlags struct {
	checkpoint, server string
	linked, stopped    bool
	wait               cliflag.Wait
}

func (c *cloneFlags) add(sess *session.Session, cmd *cobra.Command) {
	c.wait.Add(cmd)
	flags := cmd.Flags()
	flags.BoolVar(&c.linked, "linked", false,
		"share data with a snapshot of the source's disks instead of copying it; the snapshot cannot be removed while the clone uses it")
	flags.BoolVar(&c.stopped, "stopped", false, "do not start the clone")
	flags.StringVar(&c.checkpoint, "checkpoint", "", "resume the clone from the memory and disks of the checkpoint with this `NAME`")
	flags.StringVar(&c.server, "on", "", "resume the clone on this `SERVER`; requires --checkpoint")
	completion.Flag(sess, cmd, "checkpoint", completion.CheckpointNames)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
}

// validate rejects flags that do not apply to the selected kind of clone.
func (c *cloneFlags) validate(cmd *cobra.Command) error {
	switch {
	case c.checkpoint == "" && cmd.Flags().Changed("checkpoint"):
		return command.Usagef(cmd, "--checkpoint is empty")
	case c.checkpoint == "" && c.server != "":
		return command.Usagef(cmd, "--on requires --checkpoint")
	case c.checkpoint != "" && c.linked:
		return command.Usagef(cmd, "--linked cannot be used with --checkpoint (a clone of a checkpoint is always linked)")
	case c.checkpoint != "" && c.stopped:
		return command.Usagef(cmd, "--stopped cannot be used with --checkpoint (the clone resumes from the checkpoint's memory)")
	}
	return nil
}
