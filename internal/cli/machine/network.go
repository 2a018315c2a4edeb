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
	return command.Group("network", "Networks that a machine is in",
		`  argon machine network add web office
  argon machine network ls web`,
		networkListCommand(sess),
		machineNetworkChange(sess, "add", "Have machine MACHINE join a network",
			`Gives a machine an interface in a network. One that runs gets a network card;
its system has to ask for an address there, as most do by themselves.`,
			"  argon machine network add web office\n  argon machine network add web shop,ip=10.128.0.50",
			func(req *argonv1.SetMachineRequest, n *argonv1.NetworkInterface) {
				req.JoinNetworks = append(req.JoinNetworks, n)
			}),
		machineNetworkChange(sess, "set", "Give a machine another address in a network",
			`Gives a machine another address in a network that it is in. One that runs gets a
new network card, and lets go of the old one.`,
			"  argon machine network set web shop,ip=10.128.0.51",
			func(req *argonv1.SetMachineRequest, n *argonv1.NetworkInterface) {
				req.JoinNetworks, req.LeaveNetworks = append(req.JoinNetworks, n), append(req.LeaveNetworks, n.GetNetworkId())
			}),
		machineNetworkChange(sess, "rm", "Have a machine leave a network",
			`Takes a machine out of a network. One that runs is asked to let go of its card
there, which passes nothing from then on. The first card stays until the machine
is stopped: published ports lead there.`,
			"  argon machine network rm web office",
			func(req *argonv1.SetMachineRequest, n *argonv1.NetworkInterface) {
				req.LeaveNetworks = append(req.LeaveNetworks, n.GetNetworkId())
			}))
}

// machineNetworkChange is a command that changes a machine's networks.
func machineNetworkChange(sess *session.Session, verb, short, long, example string, ask func(*argonv1.SetMachineRequest, *argonv1.NetworkInterface)) *cobra.Command {
	network := "NETWORK[,ip=IP][,mac=MAC]"
	if verb == "rm" {
		network = "NETWORK"
	}
	cmd := &cobra.Command{
		Use: verb + " MACHINE " + network, Short: short, Long: long, Example: example, Args: command.Takes("MACHINE", network),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames, completion.NetworkNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		wanted, err := networkcmd.ParseInterfaces(args[1:])
		if err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		req := &argonv1.SetMachineRequest{Name: args[0]}
		ask(req, wanted[0])
		return setMachine(ctx, sess, c, req, *f)
	})
	return cmd
}

func networkListCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls MACHINE", Short: "List a machine's networks, and its addresses there", Example: "  argon machine network ls web",
		Args: command.Takes("MACHINE"), ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: args[0]})
		if err != nil {
			return err
		}
		list, names := res.GetMachine().GetMachine().GetSpec().GetNetworks(), map[string]string{}
		for i, name := range res.GetMachine().GetNetworkNames() {
			names[list[i].GetNetworkId()] = name
		}
		return output.PrintList(sess.Out, *f, list, []output.Column[*argonv1.NetworkInterface]{
			{Name: "network", Value: func(n *argonv1.NetworkInterface) output.Cell {
				return output.Plain(cmp.Or(names[n.GetNetworkId()], "user"))
			}},
			{Name: "addresses", Value: func(n *argonv1.NetworkInterface) output.Cell {
				return output.Plain(output.OrDash(strings.Join(n.GetAddresses(), ", ")))
			}},
			{Name: "hardware address", Value: func(n *argonv1.NetworkInterface) output.Cell { return output.Plain(n.GetMac()) }},
		})
	})
	return cmd
}

// addNetworks gives a command that makes a machine the flag for its networks.
func addNetworks(sess *session.Session, cmd *cobra.Command, networks *[]string) {
	cmd.Flags().StringArrayVar(networks, "network", nil, "be in this network, with an address of its own, `NAME[,ip=IP][,mac=MAC]`; repeated (default: the one called default, if there is one)")
	cmd.MarkFlagsMutuallyExclusive("network", "networks")
	completion.Flag(sess, cmd, "network", completion.NetworkNames)
}
