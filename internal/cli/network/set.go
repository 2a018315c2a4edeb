package network

import (
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/command"
)

// noneValue is the flag value that clears an optional setting.
const noneValue = "none"

func setCommand(networks commands) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Change the settings of a network",
		Long: `Changes a network that was created with --bridge. Its machines are not
reconfigured. They learn a new gateway when they renew their DHCP lease or
restart.

The MTU of an overlay network can change while none of its members is running.`,
		Example: `  argon network set office --range 192.0.2.100-192.0.2.200
  argon network set office --gateway none
  argon network set office --bgp-peer 192.0.2.1 --bgp-as 64512:64513
  argon network set office --bgp-peer none`,
	}
	lan := &argonv1.Bridged{}
	spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: lan}}
	cmd.Flags().StringVar(&lan.Range, "range", "",
		"address range for the network's machines, such as 192.0.2.100-192.0.2.150")
	cmd.Flags().StringVar(&lan.Gateway, "gateway", "", "`ADDRESS` of the default gateway, or \"none\" to remove it")
	peer := addPeerFlags(cmd)
	mtu := cmd.Flags().Uint32("mtu", 0, mtuUsage)
	fields := map[string]string{
		"range": "bridged.range", "gateway": "bridged.gateway",
		"bgp-peer": "bridged.bgp_peer.address", "bgp-as": "bridged.bgp_peer.as bridged.bgp_peer.own_as",
		"bgp-password": "bridged.bgp_peer.password", "bgp-hops": "bridged.bgp_peer.hops",
	}
	for flag := range fields {
		cmd.MarkFlagsMutuallyExclusive("mtu", flag)
	}
	fields["mtu"] = "overlay.mtu"
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if lan.GetGateway() == noneValue {
			lan.Gateway = ""
		}
		if lan.BgpPeer, err = peer.parse(); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if lan.GetBgpPeer() == nil {
			fields["bgp-peer"] = "bridged.bgp_peer"
		}
		if cmd.Flags().Changed("mtu") {
			spec.Kind = &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Mtu: *mtu}}
		}
		return nil
	}
	return networks.Set(cmd, spec, fields, nil)
}

func renameCommand(networks commands) *cobra.Command {
	return networks.Rename(&cobra.Command{
		Short: "Rename a network",
		Long: `Renames a network, even while its machines are running. Their DNS names change
too: web.shop.argon becomes web.NEWNAME.argon.

Machines created without --network join the network that is named "default" at
that time, if there is one.`,
		Example: "  argon network rename shop store",
	})
}
