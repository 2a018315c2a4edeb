package machine

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// partFlags holds the flags of `machine set` that edit published ports, disks and labels.
type partFlags struct {
	detach           []string
	ports, unpublish []string
	labels           cliflag.Labels
}

// partFlagNames lists the flags that partFlags.add registers.
var partFlagNames = []string{"publish", "unpublish", "attach", "detach", "boot", "label", cliflag.ProtectionFlag}

func (p *partFlags) add(sess *session.Session, cmd *cobra.Command, req *client.Change) {
	flags := cmd.Flags()
	workload.AddPublish(cmd, &p.ports)
	flags.StringSliceVar(&p.unpublish, "unpublish", nil, "stop publishing this `HOST_PORT[/udp]`, such as 8080 (repeatable)")
	flags.StringArrayVar(&req.Devices.Attach, "attach", nil, "attach this `VOLUME` as a disk, even while the machine runs (repeatable)")
	flags.StringArrayVar(&p.detach, "detach", nil, "detach this `VOLUME` and keep its data (repeatable)")
	flags.StringVar(&req.Devices.Boot, "boot", "", "make this `VOLUME` the boot disk; the machine must be stopped")
	p.labels.Add(cmd)
	cliflag.AddProtectionChange(cmd)
	for _, name := range []string{"attach", "detach", "boot"} {
		completion.Flag(sess, cmd, name, completion.Names[*argonv1.Volume])
	}
}

// read parses the flag values into req.
func (p *partFlags) read(cmd *cobra.Command, req *client.Change) (err error) {
	if req.Devices.Publish, err = workload.ParsePorts(p.ports); err != nil {
		return command.Usagef(cmd, "%v", err)
	}
	for _, port := range p.unpublish {
		ports, err := workload.ParsePorts([]string{port})
		if err != nil || strings.Contains(port, ":") {
			return command.Usagef(cmd, "invalid --unpublish %q (want a port such as 8080 or 53/udp)", port)
		}
		for _, p := range ports {
			if p.GetUdp() {
				req.Devices.UnpublishUDP = append(req.Devices.UnpublishUDP, p.GetClusterPort())
			} else {
				req.Devices.Unpublish = append(req.Devices.Unpublish, p.GetClusterPort())
			}
		}
	}
	req.DeletionProtection = cliflag.ProtectionChange(cmd)
	req.Labels, req.RemoveLabels, err = p.labels.Read(cmd)
	return err
}

func renameCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Rename a machine",
		Long: `Renames a machine, even while it is running. Its volumes keep their names, and
the guest's hostname does not change.`,
		Example: "  argon machine rename web web-old",
	}
	return crud.Commands[*argonv1.Machine]{Session: sess, Columns: Columns(sess)}.Rename(cmd)
}

func resetCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset NAME",
		Short: "Hard-reset a machine",
		Long: `Hard-resets a running machine. It reboots immediately, and data not yet written
to its disks is lost. To shut it down cleanly first, use "restart".`,
		Example:           "  argon machine reset web",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	return crud.PrintOne(sess, cmd, Columns(sess), func(ctx context.Context, c *client.Client, args []string) (*argonv1.Machine, error) {
		res, err := c.Machines.ResetMachine(ctx, &argonv1.ResetMachineRequest{Name: args[0]})
		return res.GetMachine(), err
	})
}

func restartCommand(sess *session.Session) *cobra.Command {
	var wait cliflag.Wait
	var force bool
	cmd := &cobra.Command{
		Use:   "restart NAME",
		Short: "Stop a machine and start it again",
		Long: `Presses the machine's power button, waits until it has shut down, and starts it
again with any pending changes. The machine is powered off after its stop
timeout, or immediately with --force.`,
		Example:           "  argon machine restart web\n  argon machine restart web --force",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().BoolVar(&force, "force", false, "power the machine off immediately instead of shutting it down")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Machines.RestartMachine(ctx, &argonv1.RestartMachineRequest{Name: args[0], Force: force})
		if err != nil {
			return err
		}
		return waitAndPrint(ctx, sess, c, args[0], wait, untilRestarted(res.GetMachine().GetStatus().GetAssignedEpoch()), *f)
	})
	return cmd
}
