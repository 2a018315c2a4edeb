package machine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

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
		Short: "Change a machine's memory, ports, disks or limits",
		Long: `Changes a machine's configuration. Limits, published ports, labels and the name
change while it runs. So do vCPUs and memory, up to the --max-cpus and
--max-memory that it was started with. Beyond those, the change waits for the
next start, and the command reports that.

Disks and NICs are hot-plugged into a running guest. A removed one stays until
the guest releases it, which 'argon machine show' reports. The boot disk, the
firmware and the first network can be changed only while the machine is stopped.
A configuration that no server could provide is rejected.`,
		Example: `  argon machine set web --cpu-cap 50% --cpu-weight 50
  argon machine set db --disk-iops 2000 --disk-rate 100MiB
  argon machine set db --memory 8GiB --cpus 4     # applies at the next start
  argon machine set web --cpu-cap 0               # remove the limit
  argon machine set web --publish 8443:443 --unpublish 8080
  argon machine set db --attach db-data --detach old
  argon machine set db --boot root                # while stopped
  argon machine set db --network shop --network office
  argon machine set web --label env=test --label owner=
  argon machine set web --cpus 4 --revision 5120  # only if unchanged since`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	spec.add(cmd)
	want := &argonv1.MachineSpec{}
	req := &client.Change{Spec: want, Devices: &client.Devices{}}
	var parts partFlags
	parts.add(sess, cmd, req)
	var networks []string
	flags.StringArrayVar(&networks, "network", nil,
		"replace the machine's networks with `NAME[,OPTION...]`, with the options "+network.NICOptions+" (repeatable)")
	cmd.MarkFlagsMutuallyExclusive("network", "networks")
	completion.Flag(sess, cmd, "network", completion.Names[*argonv1.Network])
	flags.Uint32Var(&want.Replicas, "replicas", 0,
		"number of replicas of the volumes created with the machine, and of its checkpoints: 1, 2 or 3")
	flags.Func("machine-version", "`VERSION` of QEMU's machine type from the next start, such as 9.2, or newest",
		func(version string) error {
			switch version {
			case "":
				return errors.New("specify a version, such as 9.2, or newest")
			case "newest":
				version = ""
			}
			want.MachineVersion = version
			return nil
		})
	flags.Int64Var(&req.Revision, "revision", 0, "fail if the machine has changed since this revision, as shown by 'argon machine show'")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		settings, mask, err := spec.read(cmd)
		if err != nil {
			return err
		}
		proto.Merge(want, settings)
		want.Detach, req.Fields = parts.detach, append([]string{}, mask.GetPaths()...)
		for _, flag := range []string{"replicas", "machine-version", "detach"} {
			if flags.Changed(flag) {
				req.Fields = append(req.Fields, strings.ReplaceAll(flag, "-", "_"))
			}
		}
		if len(networks) > 0 {
			req.Fields = append(req.Fields, "networks")
			if want.Networks, err = network.ParseInterfaces(networks); err != nil {
				return command.Usagef(cmd, "%v", err)
			}
		}
		if err := cliflag.CheckReplicas(cmd, want.GetReplicas()); err != nil {
			return err
		}
		if len(req.Fields) == 0 && !slices.ContainsFunc(partFlagNames, flags.Changed) {
			return command.Usagef(cmd, "nothing to change: specify at least one flag")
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

// setMachine changes a machine and prints the changes that are still pending.
func setMachine(ctx context.Context, sess *session.Session, c *client.Client, req *client.Change, f output.Format) error {
	res, err := client.Set[*argonv1.Machine](ctx, c, req)
	if err != nil {
		return err
	}
	sess.Warn(res.GetWarnings())
	spec, _ := req.Spec.(*argonv1.MachineSpec)
	for _, disk := range spec.GetNewDisks() {
		fmt.Fprintf(sess.Err, "volume %s created\n", disk.GetName())
	}
	for _, what := range res.GetPendingRestart() {
		fmt.Fprintf(sess.Err, "machine %s: at the next start: %s\n", req.Name, what)
	}
	for _, what := range res.GetResource().GetMachine().GetStatus().GetPendingHotplug() {
		fmt.Fprintf(sess.Err, "machine %s: %s\n", req.Name, what)
	}
	return printMachine(sess, f, res.GetResource().GetMachine())
}
