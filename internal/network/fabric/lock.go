package fabric

import (
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// routedThroughTunnel reports whether other servers may route external traffic into the network's
// VXLAN tunnel. This happens if a firewall rule admits external traffic. It also happens to
// floating IP traffic during a live migration. Routed frames have the gateway's MAC address as
// their source, so a locked bridge port (see setLocked) would drop them.
func routedThroughTunnel(n layout.Network) bool {
	return len(n.FloatingIPs) > 0 || slices.ContainsFunc(n.Rules, func(r layout.Rule) bool { return r.Allow && !r.Out })
}

// setLocked sets the "locked" flag of a bridge port (bridge(8)). A locked port drops frames whose
// source MAC address has no FDB entry on that port. Kernels before 5.18 ignore the flag.
func setLocked(port netlink.Link, locked bool) error {
	msg := nl.NewIfInfomsg(unix.AF_BRIDGE)
	msg.Index = int32(port.Attrs().Index)
	value := []byte{0}
	if locked {
		value[0] = 1
	}
	info := nl.NewRtAttr(unix.IFLA_PROTINFO|unix.NLA_F_NESTED, nil)
	info.AddRtAttr(unix.IFLA_BRPORT_LOCKED, value)
	req := nl.NewNetlinkRequest(unix.RTM_SETLINK, unix.NLM_F_ACK)
	req.AddData(msg)
	req.AddData(info)
	if _, err := req.Execute(unix.NETLINK_ROUTE, 0); err != nil {
		return fmt.Errorf("set the locked flag of bridge port %s: %w", port.Attrs().Name, err)
	}
	return nil
}

// ignoreLinkLocalSources keeps a bridge from learning the source addresses of the frames to 01:80:c2:00:00:0X
// (no_linklocal_learn in ip-link(8)). Those frames bypass the bridge's hooks, and so the rules against spoofing. A guest
// could otherwise claim any MAC address, or any number of them.
func ignoreLinkLocalSources(bridge netlink.Link) error {
	const noLinkLocalLearn = 1 << 0 // BR_BOOLOPT_NO_LL_LEARN
	msg := nl.NewIfInfomsg(unix.AF_UNSPEC)
	msg.Index = int32(bridge.Attrs().Index)
	valueAndMask := slices.Concat(nl.Uint32Attr(noLinkLocalLearn), nl.Uint32Attr(noLinkLocalLearn))
	info := nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
	info.AddRtAttr(unix.IFLA_INFO_KIND, nl.NonZeroTerminated("bridge"))
	info.AddRtAttr(unix.IFLA_INFO_DATA, nil).AddRtAttr(unix.IFLA_BR_MULTI_BOOLOPT, valueAndMask)
	req := nl.NewNetlinkRequest(unix.RTM_NEWLINK, unix.NLM_F_ACK)
	req.AddData(msg)
	req.AddData(info)
	if _, err := req.Execute(unix.NETLINK_ROUTE, 0); err != nil {
		return fmt.Errorf("set no_linklocal_learn on bridge %s: %w", bridge.Attrs().Name, err)
	}
	return nil
}
