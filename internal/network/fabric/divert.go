package fabric

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// divertTable is the routing table that delivers every packet to this host.
	divertTable = 7444
	// divertPriority puts the routing rule before the rules of VPN clients.
	divertPriority = 74
	loopbackIndex  = 1
)

// syncDivert routes the packets with layout.MarkDiverted to this host, as long as a local machine has
// a published port that preserves client addresses. See the kernel's tproxy.rst.
func (k *kernel) syncDivert(networks []layout.Network) error {
	var need4, need6 bool
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			if m.PreserveClientIP && len(m.Addresses) > 0 {
				need4, need6 = need4 || m.Addresses[0].Is4(), need6 || m.Addresses[0].Is6()
			}
		}
	}
	return errors.Join(k.setDivert(unix.AF_INET, net.IPv4len, need4), k.setDivert(unix.AF_INET6, net.IPv6len, need6))
}

func (k *kernel) setDivert(family, addressSize int, on bool) error {
	rule := netlink.NewRule()
	rule.Family, rule.Mark, rule.Table, rule.Priority = family, layout.MarkDiverted, divertTable, divertPriority
	route := &netlink.Route{
		Dst:   &net.IPNet{IP: make(net.IP, addressSize), Mask: make(net.IPMask, addressSize)},
		Table: divertTable, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST, LinkIndex: loopbackIndex,
	}
	if !on {
		// The rule rarely exists, and has no effect without marked packets.
		if k.handle.RuleDel(rule) == nil {
			_ = k.handle.RouteDel(route)
		}
		return nil
	}
	if err := k.handle.RouteReplace(route); err != nil {
		return fmt.Errorf("add local route to table %d: %w", divertTable, err)
	}
	if err := k.handle.RuleAdd(rule); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add routing rule for table %d: %w", divertTable, err)
	}
	return nil
}
