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
