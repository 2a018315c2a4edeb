package network

import (
	"context"
	"maps"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// noneValue is the flag value that clears an optional setting.
const noneValue = "none"

func setCommand(sess *session.Session) *cobra.Command {
	lan, mask := &argonv1.Bridged{}, &fieldmaskpb.FieldMask{}
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change the settings of a network",
		Long: `Changes a network that was created with --bridge. Its machines are not
reconfigured. They learn a new gateway when they renew their DHCP lease or
restart.

The MTU of an overlay network can change while none of its members is running.`,
		Example: `  argon network set office --range 192.0.2.100-192.0.2.200
  argon network set office --gateway none
  argon network set office --bgp-peer 192.0.2.1 --bgp-as 64512:64513
  argon network set office --bgp-peer none`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.NetworkNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&lan.Range, "range", "", "address range for the network's machines, such as 192.0.2.100-192.0.2.150")
	cmd.Flags().StringVar(&lan.Gateway, "gateway", "", "`ADDRESS` of the default gateway, or \"none\" to remove it")
	peer := addPeerFlags(cmd)
	mtu := cmd.Flags().Uint32("mtu", 0, mtuUsage)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if lan.GetGateway() == noneValue {
			lan.Gateway = ""
		}
		if lan.BgpPeer, err = peer.parse(); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		fields := maps.Clone(peerFields)
		fields["range"], fields["gateway"] = []string{"bridged.range"}, []string{"bridged.gateway"}
		fields["mtu"] = []string{"overlay.mtu"}
		if lan.GetBgpPeer() == nil {
			fields["bgp-peer"] = []string{"bridged.bgp_peer"}
		}
		cmd.Flags().Visit(func(f *pflag.Flag) { mask.Paths = append(mask.Paths, fields[f.Name]...) })
		if len(mask.GetPaths()) == 0 {
			return command.Usagef(cmd, "nothing to change: specify at least one flag")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: lan}}
		if cmd.Flags().Changed("mtu") {
			spec.Kind = &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Mtu: *mtu}}
		}
		return setNetwork(ctx, sess, c, *f, &argonv1.SetNetworkRequest{Name: args[0], Spec: spec, UpdateMask: mask})
	})
	return cmd
}

func renameCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rename NAME NEWNAME",
		Short: "Rename a network",
		Long: `Renames a network, even while its machines are running. Their DNS names change
too: web.shop.argon becomes web.NEWNAME.argon.

Machines created without --network join the network that is named "default" at
that time, if there is one.`,
		Example:           "  argon network rename shop store",
		Args:              command.Takes("NAME", "NEWNAME"),
		ValidArgsFunction: completion.Args(sess, completion.NetworkNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return setNetwork(ctx, sess, c, *f, &argonv1.SetNetworkRequest{Name: args[0], NewName: args[1]})
	})
	return cmd
}

func setNetwork(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, req *argonv1.SetNetworkRequest) error {
	res, err := c.Networks.SetNetwork(ctx, req)
	if err != nil {
		return err
	}
	return output.PrintOne(sess.Out, f, res.GetNetwork(), networkColumns(sess))
}
