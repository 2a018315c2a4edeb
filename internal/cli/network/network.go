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
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/network/layout"
)

type (
	view     = *argonv1.Network
	commands = crud.Commands[view]
)

// NewCommand returns the "argon network" command.
func NewCommand(sess *session.Session) *cobra.Command {
	networks := commands{Session: sess, Columns: networkColumns(sess), Details: details}
	return command.Group("network", "Manage networks",
		`  argon network create shop
  argon machine create web --image debian --network shop
  argon network show shop`,
		createCommand(networks),
		networks.List(&cobra.Command{Short: "List networks", Example: "  argon network ls"}),
		networks.Show(&cobra.Command{Short: "Show a network and its members' addresses", Example: "  argon network show shop"}),
		setCommand(networks),
		renameCommand(networks),
		traceCommand(sess),
		removeCommand(networks),
	)
}

const mtuUsage = "MTU of an overlay network, 1280 to 9000 (default: 1400, or 1320 if encrypted)"

func createCommand(networks commands) *cobra.Command {
	overlay := &argonv1.Overlay{}
	cmd := &cobra.Command{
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
	}
	cmd.Flags().StringSliceVar(&overlay.Subnets, "subnet", nil,
		"IPv4 subnet, IPv6 subnet or both, such as 10.20.0.0/16 or fd12:3456:789a::/64 (default: a free subnet of each)")
	cmd.Flags().BoolVar(&overlay.Isolated, "isolated", false, "block all outbound traffic from the network")
	cmd.Flags().BoolVar(&overlay.NoNat, "no-nat", false,
		"keep the machines' source addresses on outbound traffic; external hosts need a return route")
	cmd.Flags().Uint32Var(&overlay.Mtu, "mtu", 0, mtuUsage)
	encrypt := cmd.Flags().Bool("encrypt", false,
		"encrypt the network's traffic between servers (default: if all servers' kernels support it)")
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
	spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}
	networks.BeforeCreate = func(ctx context.Context, c *client.Client, f output.Format) error {
		if cmd.Flags().Changed("encrypt") {
			overlay.Encrypted = encrypt
		}
		if cmd.Flags().Changed("bridge") {
			lan.Subnets = overlay.GetSubnets()
			var err error
			if lan.BgpPeer, err = peer.parse(); err != nil {
				return command.Usagef(cmd, "%v", err)
			}
			if err := confirmNIC(ctx, networks.Session, c, lan, sure, f); err != nil {
				return err
			}
			spec.Kind = &argonv1.NetworkSpec_Bridged{Bridged: lan}
		} else if lan.GetRange()+lan.GetGateway() != "" || lan.GetVlan() != 0 || *peer != (peerFlags{}) {
			return command.Usagef(cmd, "--range, --gateway, --vlan and the --bgp flags require --bridge")
		}
		return nil
	}
	return networks.Create(cmd, spec)
}

func removeCommand(networks commands) *cobra.Command {
	return networks.Remove(&cobra.Command{
		Short: "Remove networks",
		Long: `Removes networks. A network cannot be removed while a machine, floating IP or
firewall rule uses it.`,
		Example: "  argon network rm shop",
	})
}

func networkColumns(sess *session.Session) []output.Column[*argonv1.Network] {
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetMeta().GetName() }),
		output.Text("subnet", func(v view) string { return subnetText(v.GetSpec()) }),
		output.Text("egress", func(v view) string { return egressText(v.GetSpec()) }),
		{Name: "interfaces", Value: func(v view) output.Cell { return output.Number(int(v.GetStatus().GetInterfaces())) }},
		output.Text("age", func(v view) string {
			return output.Age(sess.Now(), v.GetMeta().GetCreated())
		}),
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

func details(n view) (fields []output.Column[view]) {
	add := func(name, text string) { fields = append(fields, output.Field[view](name, text)) }
	var members, aliases, spoofed []string
	for _, m := range n.GetStatus().GetMembers() {
		address := cmp.Or(strings.Join(m.GetAddresses(), ","), m.GetMac())
		members = append(members, fmt.Sprintf("%s %s (%s)", address, m.GetMachine(), cmp.Or(m.GetServer(), "unassigned")))
		if len(m.GetAliases()) > 0 {
			aliases = append(aliases, m.GetMachine()+": "+strings.Join(m.GetAliases(), ","))
		}
		if m.GetSpoofedPackets() > 0 {
			spoofed = append(spoofed, fmt.Sprint(m.GetMachine(), ": ", m.GetSpoofedPackets()))
		}
	}
	add("members", strings.Join(members, ", "))
	add("aliases", strings.Join(aliases, "; "))
	add("spoofed packets", strings.Join(spoofed, "; "))
	overlay := n.GetSpec().GetOverlay()
	if overlay != nil {
		add("mtu", strconv.Itoa(layout.OverlayMTU(overlay)))
	}
	add("between servers", encryptionText(n.GetSpec()))
	add("bgp peer", peerText(n.GetSpec().GetBridged().GetBgpPeer()))
	add("unavailable on", strings.Join(n.GetStatus().GetUnavailableServers(), ", "))
	add("problems", strings.Join(n.GetStatus().GetProblems(), "; "))
	add("id", n.GetMeta().GetId())
	for _, warning := range n.GetStatus().GetWarnings() {
		if overlay != nil && !overlay.GetEncrypted() {
			warning += "; to prevent that, use a network created with `argon network create --encrypt`"
		}
		add("warning", warning)
	}
	return fields
}
