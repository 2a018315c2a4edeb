package machines

import (
	"crypto/sha256"
	"fmt"
	"net/netip"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file gives network interfaces what nobody has chosen for them.

// Interfaces are a machine's interfaces with the hardware addresses that are wanted. One
// for which none is keeps the one that the interface in its place has; the others are
// the machine's own, and the same whenever they are made. None gets one that is busy.
func Interfaces(machineID string, wanted, has []*argonv1.NetworkInterface, busy ...string) []*argonv1.NetworkInterface {
	taken := map[string]bool{"": true}
	for _, mac := range busy {
		taken[mac] = true
	}
	for _, n := range wanted {
		taken[n.GetMac()] = true
	}
	var list []*argonv1.NetworkInterface
	for i, n := range wanted {
		mac := n.GetMac()
		if mac == "" && i < len(has) && !taken[has[i].GetMac()] {
			mac = has[i].GetMac()
		}
		for place := i; mac == ""; place++ {
			if own := ownMAC(machineID, place); !taken[own] {
				mac = own
			}
		}
		taken[mac] = true
		list = append(list, &argonv1.NetworkInterface{Mac: mac, NetworkId: n.GetNetworkId(), Addresses: n.GetAddresses()})
	}
	return list
}

// ownMAC is the hardware address that a machine has for an interface.
func ownMAC(machineID string, place int) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d", machineID, place))
	// 52:54:00 is what QEMU's guests have.
	return fmt.Sprintf("52:54:00:%02x:%02x:%02x", sum[0], sum[1], sum[2])
}

// FreeAddress is one of a network's subnet that a machine can have: the same each time, as long
// as nobody else has it. address.ErrExhausted if there is none.
func FreeAddress(st *catalog.State, n *argonv1.Network, p netip.Prefix, machineID string) (netip.Addr, error) {
	taken := func(a netip.Addr) bool {
		for other := range st.MachinesWithAddress(n.GetMeta().GetId(), a.String()) {
			if other.GetMeta().GetId() != machineID {
				return true
			}
		}
		return false
	}
	if n.GetSpec().GetBridged() == nil {
		return ipam.Free(p, machineID, taken)
	}
	servers := map[netip.Addr]bool{} // one may have changed its address since the range was given
	for s := range st.Servers.Values() {
		for _, a := range record.HostAddresses(s) {
			servers[a] = true
		}
	}
	return record.Range(n).Free(machineID, func(a netip.Addr) bool { return taken(a) || servers[a] })
}
