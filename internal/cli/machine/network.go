package machine

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	networkcmd "github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func networkCommand(sess *session.Session) *cobra.Command {
	return command.Group("network", "Manage a machine's network interfaces",
		`  argon machine network add web office
  argon machine network ls web`,
		networkListCommand(sess),
		machineNetworkChange(sess, "add", "Connect a machine to a network",
			`Connects a machine to a network. A running machine gets a new NIC.
The guest must request an address on it, which most do automatically.`,
			"  argon machine network add web office\n  argon machine network add web shop,ip=10.128.0.50",
			func(req *client.Change, n *argonv1.NetworkInterface) {
				req.Devices.Join = append(req.Devices.Join, n)
			}),
		machineNetworkChange(sess, "set", "Change a NIC's address or options",
			`Changes a machine's address in one of its networks. A running machine gets a new
NIC, and the old one is unplugged. The other options take effect immediately,
and are reset if you omit them.`,
			"  argon machine network set web shop,ip=10.128.0.51\n  argon machine network set web shop,allow-ip=10.128.0.100",
			func(req *client.Change, n *argonv1.NetworkInterface) {
				req.Devices.Join, req.Devices.Leave = append(req.Devices.Join, n), append(req.Devices.Leave, n.GetNetworkId())
			}),
		machineNetworkChange(sess, "rm", "Disconnect a machine from a network",
			`Removes a machine from a network. A running guest is asked to release the NIC,
which stops passing traffic immediately. The first NIC stays until the machine
is stopped, because published ports forward to it.`,
			"  argon machine network rm web office",
			func(req *client.Change, n *argonv1.NetworkInterface) {
				req.Devices.Leave = append(req.Devices.Leave, n.GetNetworkId())
			}))
}

// machineNetworkChange returns a command that changes a machine's networks.
func machineNetworkChange(
	sess *session.Session, verb, short, long, example string,
	edit func(*client.Change, *argonv1.NetworkInterface),
) *cobra.Command {
	network := "NETWORK[,OPTION...]"
	if verb == "rm" {
		network = "NETWORK"
	} else {
		long += "\n\n" + networkcmd.NICOptionsHelp
	}
	cmd := &cobra.Command{
		Use: verb + " MACHINE " + network, Short: short, Long: long, Example: example, Args: command.Takes("MACHINE", network),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine], completion.Names[*argonv1.Network]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		wanted, err := networkcmd.ParseInterfaces(args[1:])
		if err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		req := &client.Change{Name: args[0], Devices: &client.Devices{}}
		edit(req, wanted[0])
		return setMachine(ctx, sess, c, req, *f)
	})
	return cmd
}

func networkListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls MACHINE", Short: "List a machine's networks and addresses", Example: "  argon machine network ls web",
		Args: command.Takes("MACHINE"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Get[*argonv1.Machine](ctx, c, args[0])
		if err != nil {
			return err
		}
		list := res.GetSpec().GetNetworks()
		return output.PrintList(sess.Out, *f, list, []output.Column[*argonv1.NetworkInterface]{
			output.Text("network", func(n *argonv1.NetworkInterface) string {
				return cmp.Or(n.GetNetworkId(), "user")
			}),
			output.Text("addresses", func(n *argonv1.NetworkInterface) string {
				return strings.Join(n.GetAddresses(), ", ")
			}),
			output.Text("mac", (*argonv1.NetworkInterface).GetMac),
			output.Text("options", networkcmd.FormatNICOptions),
		})
	})
	return cmd
}

// addNetworks adds the --network flag to a command that creates a machine.
func addNetworks(sess *session.Session, cmd *cobra.Command, networks *[]string) {
	cmd.Flags().StringArrayVar(networks, "network", nil,
		"connect to a network, `NAME[,OPTION...]`, with the options "+networkcmd.NICOptions+
			" (repeatable; default: the network named default, if it exists)")
	cmd.MarkFlagsMutuallyExclusive("network", "networks")
	completion.Flag(sess, cmd, "network", completion.Names[*argonv1.Network])
}
