package workload

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file assigns default MAC and IP addresses to network interfaces.

// Interfaces returns the requested interfaces with their MAC addresses filled in. The second list
// holds the machine's existing interfaces. If a requested interface has no MAC address, it inherits
// the address of an existing interface in the same network, or else of the one at the same index. Otherwise the
// address is derived from the machine ID. The trailing arguments list MAC addresses that are in use
// elsewhere and must not be assigned.
func Interfaces(machineID string, wanted, has []*argonv1.NetworkInterface, busy ...string) []*argonv1.NetworkInterface {
	taken := map[string]bool{"": true}
	for _, mac := range busy {
		taken[mac] = true
	}
	for _, n := range wanted {
		taken[n.GetMac()] = true
	}
	assign := func(nic *argonv1.NetworkInterface, mac string) {
		if nic.GetMac() == "" && !taken[mac] {
			nic.Mac, taken[mac] = mac, true
		}
	}
	var list []*argonv1.NetworkInterface
	for i, n := range wanted {
		nic := &argonv1.NetworkInterface{}
		proto.Merge(nic, n)
		if i < len(has) && has[i].GetNetworkId() == nic.GetNetworkId() { // Several NICs may be in user mode.
			assign(nic, has[i].GetMac())
		}
		list = append(list, nic)
	}
	for _, nic := range list {
		for _, h := range has {
			if h.GetNetworkId() == nic.GetNetworkId() {
				assign(nic, h.GetMac())
			}
		}
	}
	for i, nic := range list {
		if i < len(has) {
			assign(nic, has[i].GetMac())
		}
		for place := i; nic.GetMac() == ""; place++ {
			assign(nic, derivedMAC(machineID, place))
		}
	}
	return list
}

// derivedMAC returns the deterministic MAC address for a machine's interface.
func derivedMAC(machineID string, place int) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d", machineID, place))
	return hypervisor.MACPrefix + fmt.Sprintf("%02x:%02x:%02x", sum[0], sum[1], sum[2])
}

// FreeAddress returns a free IP address for a machine in a network's subnet. Repeated calls return
// the same address, unless another machine has taken that address. It returns ipam.ErrExhausted if
// no address is free.
func FreeAddress(st *catalog.State, n *catalogv1.Network, p netip.Prefix, m *catalogv1.Machine) (netip.Addr, error) {
	machineID := m.GetMeta().GetId()
	taken := func(a netip.Addr) bool {
		for other := range st.MachinesWithAddress(n.GetMeta().GetId(), a.String()) {
			if other.GetMeta().GetId() != machineID {
				return true
			}
		}
		for range st.AppsWithAddress(n.GetMeta().GetId(), a.String()) {
			return true
		}
		return sharesAddress(m, n.GetMeta().GetId(), a) || len(SharingAddress(st, n.GetMeta().GetId(), a)) > 0
	}
	if n.GetSpec().GetBridged() == nil {
		return ipam.Free(p, machineID, taken)
	}
	owners := Infrastructure(st) // A server or a Ceph daemon may have moved into the range since it was configured.
	return record.Range(n).Free(machineID, func(a netip.Addr) bool { return taken(a) || owners[a] != "" })
}

// Infrastructure returns the owners of the addresses of the servers, the console and the daemons of Ceph stores.
func Infrastructure(st *catalog.State) map[netip.Addr]string {
	owners := map[netip.Addr]string{}
	for _, a := range driver.DaemonAddresses(st) {
		owners[a] = "a Ceph store"
	}
	maps.Copy(owners, ServerAddresses(st))
	return owners
}

// ServerAddresses returns the owners of the addresses of the servers and the console.
func ServerAddresses(st *catalog.State) map[netip.Addr]string {
	owners := map[netip.Addr]string{}
	for s := range st.Servers.Values() {
		for _, a := range record.HostAddresses(s) {
			owners[a] = "server " + s.GetMeta().GetName()
		}
	}
	if a := consoleip.Of(st.Cluster); a.IsValid() {
		owners[a] = "the console"
	}
	return owners
}

// SharingAddress returns the machines whose NIC in a network lists exactly this address in allowed_ips.
// Such an address is never assigned to a machine.
func SharingAddress(st *catalog.State, networkID string, a netip.Addr) (list []*catalogv1.Machine) {
	for m := range st.MachinesWithExtraAddresses(networkID) {
		if sharesAddress(m, networkID, a) {
			list = append(list, m)
		}
	}
	return list
}

func sharesAddress(m *catalogv1.Machine, networkID string, a netip.Addr) bool {
	return slices.ContainsFunc(m.GetSpec().GetNetworks(), func(nic *argonv1.NetworkInterface) bool {
		return nic.GetNetworkId() == networkID && slices.Contains(record.AllowedIPs(nic), netip.PrefixFrom(a, a.BitLen()))
	})
}
