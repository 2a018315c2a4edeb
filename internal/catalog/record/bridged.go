package record

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
)

// Range returns the range from which a bridged network allocates machine addresses. The range is
// empty if the network is not bridged.
func Range(n *catalogv1.Network) ipam.Range {
	r, _ := ipam.ParseRange(n.GetSpec().GetBridged().GetRange()) // validated when the network was created
	return r
}

// SupportsBridged reports whether a server can attach machines to a bridged network.
func SupportsBridged(s *argonv1.Server, lan *argonv1.Bridged) bool {
	there := slices.Contains(s.GetBridges(), lan.GetBridge())
	if lan.GetVlan() != 0 {
		return HasCapability(s, CapVLANs) && (there || NIC(s, lan.GetBridge()) != nil)
	}
	return there
}

// BridgedRequirement describes what a server needs for a bridged network.
func BridgedRequirement(lan *argonv1.Bridged) string {
	if v := lan.GetVlan(); v != 0 {
		return fmt.Sprintf("VLAN %d of %s", v, lan.GetBridge())
	}
	return "bridge " + lan.GetBridge()
}

// NIC returns a server's NIC by name, or nil if it does not exist or cannot be bridged.
func NIC(s *argonv1.Server, name string) *argonv1.HostNic {
	for _, c := range s.GetNics() {
		if c.GetName() == name {
			return c
		}
	}
	return nil
}
