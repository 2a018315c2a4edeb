package network

import (
	"cmp"
	"context"
	"fmt"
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
)

// NewCommand returns the "argon network" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("network", "What machines reach each other by",
		`  argon network create shop
  argon machine create web --image debian --network shop
  argon network show shop`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), renameCommand(sess), traceCommand(sess),
		removeCommand(sess))
}

func createCommand(sess *session.Session) *cobra.Command {
	overlay := &argonv1.Overlay{}
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Make a network for machines",
		Long: `Makes a network that is the same on all servers. Machines in it have an address
of their own, which they keep on whichever server they run, and find each other
by name. They reach others through the server that they are on, with its
address; nobody outside reaches them but by published ports.

With --bridge machines are in a network that is there already, such as the one
that the servers are in: as hosts of their own, with addresses from there. They
run on servers that have a bridge of that name. With --subnet and --range Argon
gives them their addresses, and tells them by DHCP; nobody else there hears it.

Where --bridge names a network card, such as eth0, each server that has it makes
a bridge, which takes over the card's addresses. It takes that back at once if
other servers do not answer any more. You are asked before. With --vlan machines
are in one VLAN of what the bridge or card leads to; no addresses move then.`,
		Example: `  argon network create shop
  argon network create lab --subnet 192.168.50.0/24 --isolated
  argon network create mail --subnet 10.20.0.0/16,fd12:3456:789a::/64
  argon network create office --bridge br0
  argon network create phones --bridge eth0 --vlan 20`,
		Args: command.Takes("NAME"),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringSliceVar(&overlay.Subnets, "subnet", nil, "where its addresses are from, such as 10.20.0.0/16, or fd12:3456:789a::/64, or both (default: a free one of IPv4 and one of IPv6)")
	cmd.Flags().BoolVar(&overlay.Isolated, "isolated", false, "no way out of it")
	cmd.Flags().BoolVar(&overlay.NoNat, "no-nat", false, "machines keep their own addresses on the way out: others must know the way back")
	encrypt := cmd.Flags().Bool("encrypt", false, "servers encrypt what they send each other for it (default: if the kernels of all can)")
	lan := &argonv1.Bridged{}
	cmd.Flags().StringVar(&lan.Bridge, "bridge", "", "the servers' bridge, or network card, to the network that machines are to be in")
	cmd.Flags().Uint32Var(&lan.Vlan, "vlan", 0, "with --bridge: the VLAN of that network, 1 to 4094")
	sure := confirm.Flag{}
	sure.Add(cmd)
	cmd.Flags().StringVar(&lan.Range, "range", "", "with --bridge: the addresses that machines get unless given others, such as 192.0.2.100-192.0.2.150")
	cmd.Flags().StringVar(&lan.Gateway, "gateway", "", "with --bridge: the address of the router that leads out")
	peer := addPeer(cmd)
	cmd.MarkFlagsRequiredTogether("bgp-peer", "bgp-as")
	cmd.MarkFlagsMutuallyExclusive("isolated", "no-nat")
	for _, other := range []string{"isolated", "no-nat", "encrypt"} {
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
			return command.Usagef(cmd, "--range, --gateway, --vlan and --bgp-peer are of a network that is there already: name the --bridge to it")
		}
		res, err := client.Call(ctx, c.Networks.CreateNetwork, &argonv1.CreateNetworkRequest{Name: args[0], Spec: spec})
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
		Short:   "List the networks",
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
		Short:             "Show one network, and who has which address in it",
		Example:           "  argon network show shop",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.NetworkNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Networks.GetNetwork, &argonv1.GetNetworkRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res, overNetworks(networkColumns(sess)), networkDetails, networkWarnings(res.GetNetwork()))
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove networks",
		Long: `Removes networks. Refused while a machine, an address or a rule of the firewall
needs one.`,
		Example:           "  argon network rm shop",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.NetworkNames),
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "network %s removed", func(name string) error {
			_, err := client.Call(ctx, c.Networks.RemoveNetwork, &argonv1.RemoveNetworkRequest{Name: name})
			return err
		})
	})
	return cmd
}

func networkColumns(sess *session.Session) []output.Column[*argonv1.NetworkView] {
	type view = *argonv1.NetworkView
	return []output.Column[view]{
		{Name: "name", Value: func(v view) output.Cell { return output.Plain(v.GetNetwork().GetMeta().GetName()) }},
		{Name: "subnet", Value: func(v view) output.Cell { return output.Plain(whereIs(v.GetNetwork().GetSpec())) }},
		{Name: "way out", Value: func(v view) output.Cell { return output.Plain(wayOut(v.GetNetwork().GetSpec())) }},
		{Name: "interfaces", Value: func(v view) output.Cell { return output.Number(int(v.GetInterfaces())) }},
		{Name: "age", Value: func(v view) output.Cell {
			return output.Plain(output.Age(sess.Now(), v.GetNetwork().GetMeta().GetCreated()))
		}},
	}
}

func whereIs(s *argonv1.NetworkSpec) string {
	if lan := s.GetBridged(); lan != nil {
		return strings.Join(append([]string{record.WayTo(lan)}, lan.GetSubnets()...), ", ")
	}
	return strings.Join(s.GetOverlay().GetSubnets(), ", ")
}

func wayOut(s *argonv1.NetworkSpec) string {
	o := s.GetOverlay()
	switch {
	case o == nil:
		return "its own"
	case o.GetIsolated():
		return "none"
	case o.GetNoNat():
		return "own address"
	}
	return "server's address"
}

func betweenServers(s *argonv1.NetworkSpec) string {
	switch o := s.GetOverlay(); {
	case o == nil:
		return "-"
	case o.GetEncrypted():
		return "encrypted"
	}
	return "in the clear"
}

// overNetworks are the columns of a list for a single network's answer.
func overNetworks(columns []output.Column[*argonv1.NetworkView]) []output.Column[*argonv1.GetNetworkResponse] {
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
			warning += "; to prevent that, use a network made with `argon network create --encrypt`"
		}
		fields = append(fields, output.Column[*argonv1.GetNetworkResponse]{Name: "warning", Value: func(*argonv1.GetNetworkResponse) output.Cell { return output.Plain(warning) }})
	}
	return fields
}

// networkDetails are shown of a single network only.
var networkDetails = []output.Column[*argonv1.GetNetworkResponse]{
	{Name: "members", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		var lines []string
		for _, m := range r.GetMembers() {
			lines = append(lines, fmt.Sprintf("%s %s (%s)", cmp.Or(strings.Join(m.GetAddresses(), ","), m.GetMac()), m.GetMachine(), cmp.Or(m.GetServer(), "on no server")))
		}
		return output.Plain(strings.Join(lines, ", "))
	}},
	{Name: "between servers", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(betweenServers(r.GetNetwork().GetNetwork().GetSpec()))
	}},
	{Name: "bgp peer", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(peerText(r.GetNetwork().GetNetwork().GetSpec().GetBridged().GetBgpPeer()))
	}},
	{Name: "not on", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(cmp.Or(strings.Join(r.GetNetwork().GetUnavailableServers(), ", "), "-"))
	}},
	{Name: "problems", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(cmp.Or(strings.Join(r.GetNetwork().GetProblems(), "; "), "-"))
	}},
	{Name: "id", Value: func(r *argonv1.GetNetworkResponse) output.Cell {
		return output.Plain(r.GetNetwork().GetNetwork().GetMeta().GetId())
	}},
}

// ParseInterfaces reads what --network was given: NAME, then ip= and mac=, separated by
// commas.
func ParseInterfaces(specs []string) ([]*argonv1.NetworkInterface, error) {
	var list []*argonv1.NetworkInterface
	for _, spec := range specs {
		name, rest, _ := strings.Cut(spec, ",")
		i := &argonv1.NetworkInterface{NetworkId: name}
		for _, part := range strings.FieldsFunc(rest, func(r rune) bool { return r == ',' }) {
			switch key, value, _ := strings.Cut(part, "="); key {
			case "ip":
				i.Addresses = append(i.Addresses, value)
			case "mac":
				i.Mac = value
			default:
				return nil, fmt.Errorf("--network %q: %q is neither ip=ADDRESS nor mac=ADDRESS", spec, part)
			}
		}
		if name == "" || strings.Contains(name, "=") {
			return nil, fmt.Errorf("--network %q does not begin with a network's name", spec)
		}
		list = append(list, i)
	}
	return list, nil
}
