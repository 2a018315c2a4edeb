package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func (a *session) machineNetworkCommand() *cobra.Command {
	return group("network", "Networks that a machine is in",
		`  argon machine network add web office
  argon machine network ls web`,
		a.machineNetworkListCommand(),
		a.machineNetworkChange("add", "Have machine MACHINE join a network",
			`Gives a machine an interface in a network. One that runs gets a network card;
its system has to ask for an address there, as most do by themselves.`,
			"  argon machine network add web office\n  argon machine network add web shop,ip=10.128.0.50",
			func(req *argonv1.SetMachineRequest, n *argonv1.NetworkInterface) {
				req.JoinNetworks = append(req.JoinNetworks, n)
			}),
		a.machineNetworkChange("set", "Give a machine another address in a network",
			`Gives a machine another address in a network that it is in. One that runs gets a
new network card, and lets go of the old one.`,
			"  argon machine network set web shop,ip=10.128.0.51",
			func(req *argonv1.SetMachineRequest, n *argonv1.NetworkInterface) {
				req.JoinNetworks, req.LeaveNetworks = append(req.JoinNetworks, n), append(req.LeaveNetworks, n.GetNetworkId())
			}),
		a.machineNetworkChange("rm", "Have a machine leave a network",
			`Takes a machine out of a network. One that runs is asked to let go of its card
there, which passes nothing from then on. The first card stays until the machine
is stopped: published ports lead there.`,
			"  argon machine network rm web office",
			func(req *argonv1.SetMachineRequest, n *argonv1.NetworkInterface) {
				req.LeaveNetworks = append(req.LeaveNetworks, n.GetNetworkId())
			}))
}

// machineNetworkChange is a command that changes a machine's networks.
func (a *session) machineNetworkChange(verb, short, long, example string, ask func(*argonv1.SetMachineRequest, *argonv1.NetworkInterface)) *cobra.Command {
	network := "NETWORK[,ip=IP][,mac=MAC]"
	if verb == "rm" {
		network = "NETWORK"
	}
	cmd := &cobra.Command{
		Use: verb + " MACHINE " + network, Short: short, Long: long, Example: example, Args: takes("MACHINE", network),
		ValidArgsFunction: a.complete(machineNames, networkNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		wanted, err := parseInterfaces(args[1:])
		if err != nil {
			return usage(cmd, "%v", err)
		}
		req := &argonv1.SetMachineRequest{Name: args[0]}
		ask(req, wanted[0])
		return a.setMachine(ctx, c, req, *f)
	})
	return cmd
}

func (a *session) machineNetworkListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ls MACHINE", Short: "List a machine's networks, and its addresses there", Example: "  argon machine network ls web",
		Args: takes("MACHINE"), ValidArgsFunction: a.complete(machineNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: args[0]})
		if err != nil {
			return err
		}
		list, names := res.GetMachine().GetMachine().GetSpec().GetNetworks(), map[string]string{}
		for i, name := range res.GetMachine().GetNetworkNames() {
			names[list[i].GetNetworkId()] = name
		}
		return printList(a, *f, list, []column[*argonv1.NetworkInterface]{
			{"network", func(n *argonv1.NetworkInterface) cell { return plain(firstOf(names[n.GetNetworkId()], "user")) }},
			{"addresses", func(n *argonv1.NetworkInterface) cell { return plain(orDash(strings.Join(n.GetAddresses(), ", "))) }},
			{"hardware address", func(n *argonv1.NetworkInterface) cell { return plain(n.GetMac()) }},
		})
	})
	return cmd
}

// addNetworks gives a command that makes a machine the flag for its networks.
func (a *session) addNetworks(cmd *cobra.Command, networks *[]string) {
	cmd.Flags().StringArrayVar(networks, "network", nil, "be in this network, with an address of its own, `NAME[,ip=IP][,mac=MAC]`; repeated (default: the one called default, if there is one)")
	cmd.MarkFlagsMutuallyExclusive("network", "networks")
	a.completeFlag(cmd, "network", networkNames)
}
