package networks

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// CheckStoredNetwork validates the addresses of a stored network. An overlay must overlap no other network.
func CheckStoredNetwork(st *catalog.State, n *catalogv1.Network) error {
	name := n.GetMeta().GetName()
	subnets, err := ParseSubnets(name, n.GetSpec().GetOverlay().GetSubnets())
	if err != nil {
		return err
	}
	for other := range st.Networks.Values() {
		for _, p := range record.Subnets(other) {
			if other != n && ipam.Overlapping(p, subnets) >= 0 {
				return resource.Invalidf("network %s overlaps network %s", name, record.QualifiedName(other))
			}
		}
	}
	return nil
}
