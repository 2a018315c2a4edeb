package network

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// NewCommand returns the "argon network" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("network", "Manage networks",
		`  argon network create shop
  argon machine create web --image debian --network shop
  argon network show shop`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), renameCommand(sess), traceCommand(sess),
		removeCommand(sess))
}

const mtuUsage = "MTU of an overlay network, 1280 to 9000 (default: 1400, or 1320 if encrypted)"

func createCommand(sess *session.Session) *cobra.Command {
	overlay := &argonv1.Overlay{}
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a network",
		Long: `Creates an overlay network that spans all servers. Each machine has its own
address, which it keeps on any server, and can resolve the others by name.
Outbound traffic leaves through the machine's server, with that server's address
(NAT). From outside, machines are reachable only through published ports.

With --bridge, machines join an existing network, such as the servers' own, as
separate hosts with addresses from that network. They run only on servers that
have a bridge with that name. With --subnet and --range, Argon assigns their
addresses over DHCP, which other hosts on the network do not see.

If --bridge names a NIC, such as eth0, each server with that NIC creates a
bridge, which takes over the NIC's addresses. You are asked to confirm this, and
a server reverts the change if the other servers stop responding. With --vlan,
machines join one VLAN of the bridge or NIC, and no addresses move.`,
		Example: `  argon network create shop
  argon network create lab --subnet 192.168.50.0/24 --isolated
  argon network create mail --subnet 10.20.0.0/16,fd12:3456:789a::/64
  argon network create office --bridge br0
  argon network create phones --bridge eth0 --vlan 20`,
		Args: command.Takes("NAME"),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringSliceVar(&overlay.Subnets, "subnet", nil, "IPv4 subnet, IPv6 subnet or both, such as 10.20.0.0/16 or fd12:3456:789a::/64 (default: a free subnet of each)")
	cmd.Flags().BoolVar(&overlay.Isolated, "isolated", false, "block all outbound traffic from the network")
	cmd.Flags().BoolVar(&overlay.NoNat, "no-nat", false, "keep the machines' source addresses on outbound traffic; external hosts need a return route")
	cmd.Flags().Uint32Var(&overlay.Mtu, "mtu", 0, mtuUsage)
	encrypt := cmd.Flags().Bool("encrypt", false, "encrypt the network's traffic between servers (default: if all servers' kernels support it)")
	lan := &argonv1.Bridged{}
	cmd.Flags().StringVar(&lan.Bridge, "bridge", "", "host bridge or NIC that connects to an existing network")
	cmd.Flags().Uint32Var(&lan.Vlan, "vlan", 0, "VLAN ID of a bridged network, 1 to 4094")
	sure := confirm.Flag{}
	sure.Add(cmd)
	cmd.Flags().StringVar(&lan.Range, "range", "", "address range for the machines of a bridged network, such as 192.0.2.100-192.0.2.150")
	cmd.Flags().StringVar(&lan.Gateway, "gateway", "", "default gateway of a bridged network")
	peer := addPeerFlags(cmd)
	cmd.MarkFlagsRequiredTogether("bgp-peer", "bgp-as")
	cmd.MarkFlagsMutuallyExclusive("isolated", "no-nat")
	for _, other := range []string{"isolated", "no-nat", "encrypt", "mtu"} {
		cmd.MarkFlagsMutuallyExclusive("bridge", other)
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}
		if cmd.Flags().Changed("encrypt") {
			overlay.Encrypted = encrypt
		}
		if cmd.Flags().Changed("bridge") {
			lan.Subnets = overlay.GetSubnets()
			var err error
			if lan.BgpPeer, err = peer.parse(); err != nil {
				return command.Usagef(cmd, "%v", err)
			}
			if err := confirmNIC(ctx, sess, c, lan, sure, *f); err != nil {
				return err
			}
			spec.Kind = &argonv1.NetworkSpec_Bridged{Bridged: lan}
		} else if lan.GetRange()+lan.GetGateway()+peer.address != "" || lan.GetVlan() != 0 {
			return command.Usagef(cmd, "--range, --gateway, --vlan and --bgp-peer require --bridge")
		}
		res, err := c.Networks.CreateNetwork(ctx, &argonv1.CreateNetworkRequest{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetNetwork(), networkColumns(sess))
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List networks",
		Example: "  argon network ls",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	req := &argonv1.ListNetworksRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Networks.ListNetworks, req, (*argonv1.ListNetworksResponse).GetNetworks))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, networkColumns(sess))
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a network and its members' addresses",
		Example:           "  argon network show shop",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.NetworkNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Networks.GetNetwork(ctx, &argonv1.GetNetworkRequest{Name: args[0], Counters: true})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res, responseColumns(networkColumns(sess)), networkDetails, networkWarnings(res.GetNetwork()))
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove networks",
		Long: `Removes networks. A network cannot be removed while a machine, floating IP or
firewall rule uses it.`,
		Example:           "  argon network rm shop",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.NetworkNames),
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "network %s removed", func(name string) error {
			_, err := c.Networks.RemoveNetwork(ctx, &argonv1.RemoveNetworkRequest{Name: name})
			return err
		})
	})
	return cmd
}

func networkColumns(sess *session.Session) []output.Column[*argonv1.NetworkView] {
	type view = *argonv1.NetworkView
	return []output.Column[view]{
		{Name: "name", Value: func(v view) output.Cell { return output.Plain(v.GetNetwork().GetMeta().GetName()) }},
		{Name: "subnet", Value: func(v view) output.Cell { return output.Plain(subnetText(v.GetNetwork().GetSpec())) }},
		{Name: "egress", Value: func(v view) output.Cell { return output.Plain(egressText(v.GetNetwork().GetSpec())) }},
		{Name: "interfaces", Value: func(v view) output.Cell { return output.Number(int(v.GetInterfaces())) }},
		{Name: "age", Value: func(v view) output.Cell {
			return output.Plain(output.Age(sess.Now(), v.GetNetwork().GetMeta().GetCreated()))
		}},
	}
}

func subnetText(s *argonv1.NetworkSpec) string {
	if lan := s.GetBridged(); lan != nil {
		return strings.Join(append([]string{record.BridgedRequirement(lan)}, lan.GetSubnets()...), ", ")
	}
	return strings.Join(s.GetOverlay().GetSubnets(), ", ")
}

func egressText(s *argonv1.NetworkSpec) string {
	o := s.GetOverlay()
	switch {
	case o == nil:
		return "bridged"
	case o.GetIsolated():
		return "none"
	case o.GetNoNat():
		return "routed"
	}
	return "NAT"
}

func encryptionText(s *argonv1.NetworkSpec) string {
	switch o := s.GetOverlay(); {
	case o == nil:
		return "-"
	case o.GetEncrypted():
		return "encrypted"
	}
	return "unencrypted"
}

// responseColumns adapts the list columns to a GetNetworkResponse.
func responseColumns(columns []output.Column[*argonv1.NetworkView]) []output.Column[*argonv1.GetNetworkResponse] {
	var list []output.Column[*argonv1.GetNetworkResponse]
	for _, c := range columns {
		list = append(list, output.Column[*argonv1.GetNetworkResponse]{Name: c.Name, Value: func(r *argonv1.GetNetworkResponse) output.Cell { return c.Value(r.GetNetwork()) }})
	}
	return list
}

// networkWarnings returns a field for each warning about a network.
func networkWarnings(v *argonv1.NetworkView) (fields []output.Column[*argonv1.GetNetworkResponse]) {
	for _, warning := range v.GetWarnings() {
		if o := v.GetNetwork().GetSpec().GetOverlay(); o != nil && !o.GetEncrypted() {
			warning += "; to prevent that, use a network created with `argon network create --encrypt`"
		}
		fields = append(fields, output.Column[*argonv1.GetNetworkResponse]{Name: "warning", Value: func(*argonv1.GetNetworkResponse) output.Cell { return output.Plain(warning) }})
	}
	return fields
}

// networkDetails are the additional fields shown for a single network.
var networkDetails = []output.Column[*argonv1.GetNetworkResponse]{
	{Name: "members", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		var lines []string
		for _, m := range r.GetMembers() {
			lines = append(lines, fmt.Sprintf("%s %s (%s)", cmp.Or(strings.Join(m.GetAddresses(), ","), m.GetMac()), m.GetMachine(), cmp.Or(m.GetServer(), "unassigned")))
		}
		return output.Plain(strings.Join(lines, ", "))
	}},
	memberDetail("aliases", func(m *argonv1.NetworkMember) string { return strings.Join(m.GetAliases(), ",") }),
	memberDetail("spoofed packets", func(m *argonv1.NetworkMember) string {
		if m.GetSpoofedPackets() == 0 {
			return ""
		}
		return fmt.Sprint(m.GetSpoofedPackets())
	}),
	output.Text("mtu", func(r *argonv1.GetNetworkResponse) string {
		if o := r.GetNetwork().GetNetwork().GetSpec().GetOverlay(); o != nil {
			return strconv.Itoa(layout.OverlayMTU(o))
		}
		return ""
	}),
	{Name: "between servers", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(encryptionText(r.GetNetwork().GetNetwork().GetSpec()))
	}},
	{Name: "bgp peer", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(peerText(r.GetNetwork().GetNetwork().GetSpec().GetBridged().GetBgpPeer()))
	}},
	{Name: "unavailable on", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(cmp.Or(strings.Join(r.GetNetwork().GetUnavailableServers(), ", "), "-"))
	}},
	{Name: "problems", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(cmp.Or(strings.Join(r.GetNetwork().GetProblems(), "; "), "-"))
	}},
	{Name: "id", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(r.GetNetwork().GetNetwork().GetMeta().GetId())
	}},
}

// memberDetail returns a field that lists the members for which value is not empty.
func memberDetail(name string, value func(*argonv1.NetworkMember) string) output.Column[*argonv1.GetNetworkResponse] {
	return output.Text(name, func(r *argonv1.GetNetworkResponse) string {
		var list []string
		for _, m := range r.GetMembers() {
			if text := value(m); text != "" {
				list = append(list, m.GetMachine()+": "+text)
			}
		}
		return strings.Join(list, "; ")
	})
}
