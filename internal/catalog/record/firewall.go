package record

import (
	"net/netip"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Sides are those of a firewall's rule: the machines of its network that it is about, and
// whom they talk to.
func Sides(s *argonv1.FirewallRuleSpec) (machines, others []*argonv1.FirewallPeer) {
	if s.GetEgress() {
		return s.GetFrom(), s.GetTo()
	}
	return s.GetTo(), s.GetFrom()
}

// Among reports whether a machine is one of those that a side of a rule names. A side that
// names none is everybody.
func Among(side []*argonv1.FirewallPeer, m *argonv1.Machine) bool {
	return len(side) == 0 || slices.ContainsFunc(side, func(p *argonv1.FirewallPeer) bool {
		if p.GetLabel() == "" {
			return p.GetMachineId() != "" && p.GetMachineId() == m.GetMeta().GetId()
		}
		key, value, _ := strings.Cut(p.GetLabel(), "=")
		has, ok := m.GetMeta().GetLabels()[key]
		return ok && has == value
	})
}

// Outside are the subnets that a side of a rule names; they were checked when it was made.
func Outside(side []*argonv1.FirewallPeer) (list []netip.Prefix) {
	for _, p := range side {
		if subnet, err := netip.ParsePrefix(p.GetSubnet()); err == nil {
			list = append(list, subnet)
		}
	}
	return list
}
