package networks

import (
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// CheckStoredRule validates a stored firewall rule as the API would.
func CheckStoredRule(st *catalog.State, r *argonv1.FirewallRule) error {
	return checkRule(st, proto.CloneOf(r), r.GetSpec())
}

// CheckStoredNetwork validates the addresses of a stored network. An overlay must overlap no other network.
func CheckStoredNetwork(st *catalog.State, n *argonv1.Network) error {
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
	return checkPeer(resource.Object{Kind: catalog.KindNetwork, Name: name}, n.GetSpec().GetBridged())
}

// CheckStoredFloatingIP validates the ports of a stored floating IP.
func CheckStoredFloatingIP(a *argonv1.FloatingIP) error {
	return checkAddressPorts(resource.Object{Kind: catalog.KindFloatingIP, Name: a.GetMeta().GetName()}, a.GetSpec().GetTo().GetPorts())
}
