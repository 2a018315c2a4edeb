package layout

import (
	"fmt"
	"regexp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file has what sets networks outside apart, which are there without Argon.

// nicBridges are the names of the bridges that are made for network cards.
var nicBridges = regexp.MustCompile(`^` + Prefix + `l[0-9]+$`)

// IsNICBridge reports whether a device is called as the bridges of network cards are.
func IsNICBridge(name string) bool { return nicBridges.MatchString(name) }

// lanDevice is what leads a server's machines to a network outside; empty: it is an overlay.
func lanDevice(n *argonv1.Network) string {
	if lan := n.GetSpec().GetBridged(); !lan.GetNic() {
		return lan.GetBridge()
	}
	return fmt.Sprintf("%sl%d", Prefix, n.GetVni())
}

// NICBridges are the bridges that are to be made for network cards, by the cards: the same on
// every server that has such a card.
func NICBridges(st *catalog.State) map[string]string {
	all := map[string]string{}
	for n := range st.Networks.Values() {
		if lan := n.GetSpec().GetBridged(); lan.GetNic() {
			all[lan.GetBridge()] = lanDevice(n)
		}
	}
	return all
}

// Managed reports whether Argon gives a network's machines their addresses, and holds them to
// these. In a LAN it may leave that to who does it there.
func (n Network) Managed() bool { return n.LAN == "" || len(n.Subnets) > 0 }

// Gateways are the devices at which this host has a network's gateway.
func (n Network) Gateways() []string {
	if n.LAN != "" {
		return nil
	}
	return []string{n.Bridge()}
}

// Switch is the bridge that a network's machines on this host are connected by.
func (n Network) Switch() string {
	if n.LAN != "" && n.VLAN == 0 {
		return n.LAN
	}
	return n.Bridge()
}

// Asking are the devices of machines here whose questions must not get any further: others
// in the LAN would answer them, too.
func (n Network) Asking() (taps []string) {
	if n.LAN == "" || !n.Managed() {
		return nil
	}
	for _, m := range n.Here() {
		taps = append(taps, m.Tap)
	}
	return taps
}
