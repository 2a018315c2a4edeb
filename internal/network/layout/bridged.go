package layout

import (
	"fmt"
	"regexp"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file holds the code that is specific to bridged networks. Such a network attaches machines
// to a LAN that exists independently of Argon.

// nicBridges matches the names of the bridges that are created for NICs.
var nicBridges = regexp.MustCompile(`^` + Prefix + `l[0-9]+$`)

// IsNICBridge reports whether name is that of a bridge created for a NIC.
func IsNICBridge(name string) bool { return nicBridges.MatchString(name) }

// lanDevice returns the host device that connects machines to a bridged network, or "" for an
// overlay.
func lanDevice(n *catalogv1.Network) string {
	if lan := n.GetSpec().GetBridged(); !lan.GetNic() {
		return lan.GetBridge()
	}
	return fmt.Sprintf("%sl%d", Prefix, n.GetVni())
}

// NICBridges returns the names of the bridges to create, keyed by NIC name. A NIC's bridge has the
// same name on every server that has a NIC of that name.
func NICBridges(st *catalog.State) map[string]string {
	all := map[string]string{}
	for n := range st.Networks.Values() {
		if lan := n.GetSpec().GetBridged(); lan.GetNic() {
			all[lan.GetBridge()] = lanDevice(n)
		}
	}
	return all
}

// Managed reports whether Argon assigns and enforces the addresses of a network's machines. A
// bridged network can leave address assignment to the LAN instead.
func (n Network) Managed() bool { return n.LAN == "" || len(n.Subnets) > 0 }

// Gateways returns the devices on which this host acts as the network's gateway.
func (n Network) Gateways() []string {
	if n.LAN != "" {
		return nil
	}
	return []string{n.Bridge()}
}

// Switch returns the bridge that connects the network's machines on this host.
func (n Network) Switch() string {
	if n.LAN != "" && n.VLAN == 0 {
		return n.LAN
	}
	return n.Bridge()
}

// DHCPTaps returns the tap devices of the local machines whose DHCP requests must be kept off the
// LAN. Otherwise other servers on the LAN would also answer those requests.
func (n Network) DHCPTaps() (taps []string) {
	if n.LAN == "" || !n.Managed() {
		return nil
	}
	for _, m := range n.LocalMembers() {
		taps = append(taps, m.Tap)
	}
	return taps
}
