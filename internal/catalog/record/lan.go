package record

import (
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
)

// Range is where a network outside gives its machines' addresses from; nothing is in that of
// any other network.
func Range(n *argonv1.Network) ipam.Range {
	r, _ := ipam.ParseRange(n.GetSpec().GetBridged().GetRange()) // checked when it was made
	return r
}

// Leads reports whether a server can have machines in a network outside.
func Leads(s *argonv1.Server, lan *argonv1.Bridged) bool {
	there := slices.Contains(s.GetBridges(), lan.GetBridge())
	if lan.GetVlan() != 0 {
		return HasCapability(s, CapVLANs) && (there || NIC(s, lan.GetBridge()) != nil)
	}
	return there
}

// WayTo is what a server has to have for a network outside.
func WayTo(lan *argonv1.Bridged) string {
	if v := lan.GetVlan(); v != 0 {
		return fmt.Sprintf("VLAN %d of %s", v, lan.GetBridge())
	}
	return "bridge " + lan.GetBridge()
}

// NIC is a server's network card of a name; nil: it has none, or one that can't get a bridge.
func NIC(s *argonv1.Server, name string) *argonv1.HostNic {
	for _, c := range s.GetNics() {
		if c.GetName() == name {
			return c
		}
	}
	return nil
}
