package machine

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func setCommand(sess *session.Session) *cobra.Command {
	spec := specFlags{memory: cliflag.MemorySize(0)}
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change what a machine has: memory, ports, disks, shares",
		Long: `Changes what a machine has. Limits, published ports, labels and the name change
while it runs. So do processors and memory, up to the --max-cpus and
--max-memory that it was started with; else they wait for its next start, and
the command says so. A guest that runs is given disks and network cards, and
asked to let go of others: until it has, they stay, and 'argon machine show'
says so. What it boots from, its firmware and its first network can be changed
while it is stopped. What no server could give is refused.`,
		Example: `  argon machine set web --cpu-cap 50% --cpu-weight 50
  argon machine set db --disk-iops 2000 --disk-rate 100MiB
  argon machine set db --memory 8GiB --cpus 4     # from its next start on
  argon machine set web --cpu-cap 0               # no limit any more
  argon machine set web --publish 8443:443 --unpublish 8080
  argon machine set db --attach db-data --detach old
  argon machine set db --boot root                # stopped
  argon machine set db --network shop --network office
  argon machine set web --label env=test --label owner=
  argon machine set web --cpus 4 --revision 5120  # if nobody has changed it since`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	spec.add(cmd)
	req := &argonv1.SetMachineRequest{}
	var parts partFlags
	parts.add(sess, cmd, req)
	var networks []string
	flags.StringArrayVar(&networks, "network", nil, "be in this network and no others, `NAME[,ip=IP][,mac=MAC]`; repeated for several")
	cmd.MarkFlagsMutuallyExclusive("network", "networks")
	completion.Flag(sess, cmd, "network", completion.NetworkNames)
	flags.Uint32Var(&req.Replicas, "replicas", 0, "number of replicas of the volumes created with the machine, and of its checkpoints: 1, 2 or 3")
	flags.Int64Var(&req.Revision, "revision", 0, "only if nobody has changed the machine since it was at this revision, which 'argon machine show' says")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Spec, req.UpdateMask, err = spec.read(cmd); err != nil {
			return err
		}
		if len(networks) > 0 {
			req.UpdateMask.Paths = append(req.UpdateMask.Paths, "networks")
			if req.Spec.Networks, err = network.ParseInterfaces(networks); err != nil {
				return command.Usagef(cmd, "%v", err)
			}
		}
		if err := cliflag.CheckChangedReplicas(&req.Replicas)(cmd, nil); err != nil {
			return err
		}
		if req.GetReplicas() == 0 && len(req.GetUpdateMask().GetPaths()) == 0 && !slices.ContainsFunc(partFlagNames, flags.Changed) {
			return command.Usagef(cmd, "nothing to change: give at least one flag")
		}
		return parts.read(cmd, req)
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		return setMachine(ctx, sess, c, req, *f)
	})
	command.GroupFlags(cmd, flagGroups)
	return cmd
}

// setMachine changes a machine, and says what is still to come.
func setMachine(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.SetMachineRequest, f output.Format) error {
	res, err := client.Call(ctx, c.Machines.SetMachine, req)
	if err != nil {
		return err
	}
	for _, disk := range req.GetCreateDisks() {
		fmt.Fprintf(sess.Err, "volume %s was made\n", disk.GetName())
	}
	for _, what := range res.GetPendingRestart() {
		fmt.Fprintf(sess.Err, "machine %s: %s from its next start on\n", req.GetName(), what)
	}
	for _, what := range res.GetMachine().GetPendingHotplug() {
		fmt.Fprintf(sess.Err, "machine %s: %s\n", req.GetName(), what)
	}
	return printMachine(sess, f, res.GetMachine())
}
