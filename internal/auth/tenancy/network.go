package tenancy

import (
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Network looks up a network that the selected project owns, or that a cluster admin has shared with it. It returns
// nil if there is none.
func Network(st *catalog.State, nameOrID string) *catalogv1.Network {
	n, _ := st.Resolve(catalog.KindNetwork, nameOrID).(*catalogv1.Network)
	return n
}

// UsesNetwork reports whether the selected project has a workload or a floating IP in a network.
func UsesNetwork(st *catalog.State, networkID string) bool {
	return ownsAny(st, st.AppsIn(networkID)) || ownsAny(st, st.MachinesIn(networkID)) ||
		ownsAny(st, st.FloatingIPsIn(networkID))
}

func ownsAny[R record.Named](st *catalog.State, records iter.Seq[R]) bool {
	for r := range records {
		if st.Owns(r) {
			return true
		}
	}
	return false
}

// spoofingNeeds returns the NIC options that reach beyond a project. A few extra addresses in the
// project's own overlay do not. An unlimited number could fill the server's conntrack table and FDB.
// An address outside the overlay could forge conntrack entries for connections to other hosts.
func spoofingNeeds(st *catalog.State, spec *argonv1.MachineSpec) (needs []Need) {
	for _, nic := range spec.GetNetworks() {
		n := st.Networks.Get(nic.GetNetworkId())
		bridged := n.GetSpec().GetBridged() != nil
		need := func(format string, args ...any) {
			needs = append(needs, Need{
				argonv1.HostAccess_HOST_ACCESS_SPOOFING,
				fmt.Sprintf(format, args...) + " in network " + n.GetMeta().GetName(),
			})
		}
		if nic.GetNoAntiSpoofing() {
			need("a NIC without anti-spoofing")
		}
		for _, p := range record.AllowedIPs(nic) {
			inside := slices.ContainsFunc(record.Subnets(n), func(subnet netip.Prefix) bool { return subnet.Contains(p.Addr()) })
			if bridged || !p.IsSingleIP() || !inside {
				need("allowed IP %s", p)
			}
		}
		// A copy of another host's MAC address attracts its traffic. Argon's own prefix is exempt, because restores keep the address.
		if mac := nic.GetMac(); bridged && mac != "" && !hypervisor.IsAssignable(mac) {
			need("MAC address %s", mac)
		}
		if bridged && len(nic.GetAllowedMacs()) > 0 {
			need("allowed MAC address %s", strings.Join(nic.GetAllowedMacs(), ", "))
		}
		if len(nic.GetTrunkVlans()) > 0 {
			need("a trunk with VLANs %v", nic.GetTrunkVlans())
		}
	}
	return needs
}

// MaxPublishedPorts limits the ports that the members of one project can publish, because each port
// takes sockets and memory on every server.
const MaxPublishedPorts = 1024

// publishedPorts counts the published ports of the selected project's machines and apps.
func publishedPorts(st *catalog.State) (n uint64) {
	for app := range st.Apps.InProject() {
		n += uint64(len(app.GetSpec().GetTemplate().GetPorts()))
	}
	for m := range st.MachinesPublished() {
		if st.Owns(m) && m.GetInstanceOf() == nil {
			n += uint64(len(m.GetSpec().GetPorts()))
		}
	}
	return n
}
