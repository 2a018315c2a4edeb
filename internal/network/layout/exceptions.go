package layout

import (
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Exceptions lists what an interface may send besides untagged frames from its assigned addresses.
type Exceptions struct {
	IPs  []netip.Prefix
	MACs []string
	// AnyAddress turns anti-spoofing off. It does not allow further VLANs.
	AnyAddress bool
	VLANs      []uint32
}

// HasExtraMACs reports whether the interface may use MAC addresses besides its own.
func (m Member) HasExtraMACs() bool {
	return m.Exceptions != nil && (m.Exceptions.AnyAddress || len(m.Exceptions.MACs) > 0)
}

// TrunkVLANs returns the VLANs in which the interface may send and receive tagged frames.
func (m Member) TrunkVLANs() []uint32 {
	if m.Exceptions == nil {
		return nil
	}
	return m.Exceptions.VLANs
}

func exceptions(nic *argonv1.NetworkInterface) *Exceptions {
	if !record.HasExtraAddresses(nic) && len(nic.GetTrunkVlans()) == 0 {
		return nil
	}
	return &Exceptions{
		IPs: record.AllowedIPs(nic), MACs: nic.GetAllowedMacs(), AnyAddress: nic.GetNoAntiSpoofing(),
		VLANs: nic.GetTrunkVlans(),
	}
}

// learns returns the value of Network.Learning.
func learns(st *catalog.State, n *catalogv1.Network) bool {
	for range st.MachinesWithExtraAddresses(n.GetMeta().GetId()) {
		return n.GetSpec().GetBridged() == nil
	}
	return false
}

// endpoints returns the distinct tunnel endpoints of the members, sorted.
func endpoints(members []Member) (list []netip.Addr) {
	for _, m := range members {
		if m.Endpoint.IsValid() {
			list = append(list, m.Endpoint)
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}
