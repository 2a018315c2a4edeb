package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func (a *session) networkCommand() *cobra.Command {
	return group("network", "What machines reach each other by",
		`  argon network create shop
  argon machine create web --image debian --network shop
  argon network show shop`,
		a.networkCreateCommand(), a.networkListCommand(), a.networkShowCommand(), a.networkSetCommand(), a.networkRenameCommand(), a.networkTraceCommand(),
		a.networkRemoveCommand())
}

func (a *session) networkCreateCommand() *cobra.Command {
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
		Args: takes("NAME"),
	}
	f := addFormat(cmd)
	cmd.Flags().StringSliceVar(&overlay.Subnets, "subnet", nil, "where its addresses are from, such as 10.20.0.0/16, or fd12:3456:789a::/64, or both (default: a free one of IPv4 and one of IPv6)")
	cmd.Flags().BoolVar(&overlay.Isolated, "isolated", false, "no way out of it")
	cmd.Flags().BoolVar(&overlay.NoNat, "no-nat", false, "machines keep their own addresses on the way out: others must know the way back")
	encrypt := cmd.Flags().Bool("encrypt", false, "servers encrypt what they send each other for it (default: if the kernels of all can)")
	lan := &argonv1.Bridged{}
	cmd.Flags().StringVar(&lan.Bridge, "bridge", "", "the servers' bridge, or network card, to the network that machines are to be in")
	cmd.Flags().Uint32Var(&lan.Vlan, "vlan", 0, "with --bridge: the VLAN of that network, 1 to 4094")
	sure := confirmFlag{}
	sure.add(cmd)
	cmd.Flags().StringVar(&lan.Range, "range", "", "with --bridge: the addresses that machines get unless given others, such as 192.0.2.100-192.0.2.150")
	cmd.Flags().StringVar(&lan.Gateway, "gateway", "", "with --bridge: the address of the router that leads out")
	peer := addPeer(cmd)
	cmd.MarkFlagsRequiredTogether("bgp-peer", "bgp-as")
	cmd.MarkFlagsMutuallyExclusive("isolated", "no-nat")
	for _, other := range []string{"isolated", "no-nat", "encrypt"} {
		cmd.MarkFlagsMutuallyExclusive("bridge", other)
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}
		if cmd.Flags().Changed("encrypt") {
			overlay.Encrypted = encrypt
		}
		if cmd.Flags().Changed("bridge") {
			lan.Subnets = overlay.GetSubnets()
			var err error
			if lan.BgpPeer, err = peer.parse(); err != nil {
				return usage(cmd, "%v", err)
			}
			if err := a.confirmNIC(ctx, c, lan, sure, *f); err != nil {
				return err
			}
			spec.Kind = &argonv1.NetworkSpec_Bridged{Bridged: lan}
		} else if lan.GetRange()+lan.GetGateway()+peer.address != "" || lan.GetVlan() != 0 {
			return usage(cmd, "--range, --gateway, --vlan and --bgp-peer are of a network that is there already: name the --bridge to it")
		}
		res, err := client.Call(ctx, c.Networks.CreateNetwork, &argonv1.CreateNetworkRequest{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		return printOne(a, *f, res.GetNetwork(), a.networkColumns())
	})
	return cmd
}

func (a *session) networkListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the networks",
		Example: "  argon network ls",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	req := &argonv1.ListNetworksRequest{}
	addPrefix(cmd, &req.NamePrefix)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Networks.ListNetworks, req, (*argonv1.ListNetworksResponse).GetNetworks))
		if err != nil {
			return err
		}
		return printList(a, *f, list, a.networkColumns())
	})
	return cmd
}

func (a *session) networkShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show one network, and who has which address in it",
		Example:           "  argon network show shop",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(networkNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Networks.GetNetwork, &argonv1.GetNetworkRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return showOne(a, *f, res, overNetworks(a.networkColumns()), networkDetails, networkWarnings(res.GetNetwork()))
	})
	return cmd
}

func (a *session) networkRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove networks",
		Long: `Removes networks. Refused while a machine, an address or a rule of the firewall
needs one.`,
		Example:           "  argon network rm shop",
		Args:              takesSome("NAME"),
		ValidArgsFunction: a.completeEach(networkNames),
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "network %s removed", func(name string) error {
			_, err := client.Call(ctx, c.Networks.RemoveNetwork, &argonv1.RemoveNetworkRequest{Name: name})
			return err
		})
	})
	return cmd
}

func (a *session) networkColumns() []column[*argonv1.NetworkView] {
	type view = *argonv1.NetworkView
	return []column[view]{
		{"name", func(v view) cell { return plain(v.GetNetwork().GetMeta().GetName()) }},
		{"subnet", func(v view) cell { return plain(whereIs(v.GetNetwork().GetSpec())) }},
		{"way out", func(v view) cell { return plain(wayOut(v.GetNetwork().GetSpec())) }},
		{"interfaces", func(v view) cell { return number(int(v.GetInterfaces())) }},
		{"age", func(v view) cell { return plain(formatAge(a.now(), v.GetNetwork().GetMeta().GetCreated())) }},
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
func overNetworks(columns []column[*argonv1.NetworkView]) []column[*argonv1.GetNetworkResponse] {
	var list []column[*argonv1.GetNetworkResponse]
	for _, c := range columns {
		list = append(list, column[*argonv1.GetNetworkResponse]{c.name, func(r *argonv1.GetNetworkResponse) cell { return c.value(r.GetNetwork()) }})
	}
	return list
}

// networkWarnings returns a field for each warning about a network.
func networkWarnings(v *argonv1.NetworkView) (fields []column[*argonv1.GetNetworkResponse]) {
	for _, warning := range v.GetWarnings() {
		if o := v.GetNetwork().GetSpec().GetOverlay(); o != nil && !o.GetEncrypted() {
			warning += "; to prevent that, use a network made with `argon network create --encrypt`"
		}
		fields = append(fields, column[*argonv1.GetNetworkResponse]{"warning", func(*argonv1.GetNetworkResponse) cell { return plain(warning) }})
	}
	return fields
}

// networkDetails are shown of a single network only.
var networkDetails = []column[*argonv1.GetNetworkResponse]{
	{"members", func(r *argonv1.GetNetworkResponse) cell {
		var lines []string
		for _, m := range r.GetMembers() {
			lines = append(lines, fmt.Sprintf("%s %s (%s)", firstOf(strings.Join(m.GetAddresses(), ","), m.GetMac()), m.GetMachine(), firstOf(m.GetServer(), "on no server")))
		}
		return plain(strings.Join(lines, ", "))
	}},
	{"between servers", func(r *argonv1.GetNetworkResponse) cell {
		return plain(betweenServers(r.GetNetwork().GetNetwork().GetSpec()))
	}},
	{"bgp peer", func(r *argonv1.GetNetworkResponse) cell {
		return plain(peerText(r.GetNetwork().GetNetwork().GetSpec().GetBridged().GetBgpPeer()))
	}},
	{"not on", func(r *argonv1.GetNetworkResponse) cell {
		return plain(firstOf(strings.Join(r.GetNetwork().GetUnavailableServers(), ", "), "-"))
	}},
	{"problems", func(r *argonv1.GetNetworkResponse) cell {
		return plain(firstOf(strings.Join(r.GetNetwork().GetProblems(), "; "), "-"))
	}},
	{"id", func(r *argonv1.GetNetworkResponse) cell { return plain(r.GetNetwork().GetNetwork().GetMeta().GetId()) }},
}

// parseInterfaces reads what --network was given: NAME, then ip= and mac=, separated by
// commas.
func parseInterfaces(specs []string) ([]*argonv1.NetworkInterface, error) {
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
