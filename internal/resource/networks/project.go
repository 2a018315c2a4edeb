package networks

import (
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file has the rules for networks that apply because several projects share the servers.

const (
	// projectPoolBits is the prefix length of a subnet from Pool in a project other than the default
	// project. It leaves space for about 2,000 networks.
	projectPoolBits = 20
	// maxTenantNetworks limits the networks that editors can create in one project, so that they
	// cannot exhaust Pool.
	maxTenantNetworks = 16
	// hiddenName replaces the name of an object in another project.
	hiddenName = "(another project)"
)

func poolBits(st *catalog.State) int {
	if st.Project() == "" {
		return PoolBits
	}
	return projectPoolBits
}

// checkTenantNetwork checks a new overlay of a caller who is not a cluster admin. Servers route an
// overlay's subnets to it, so an arbitrary subnet could capture their traffic to any other host.
func checkTenantNetwork(st *catalog.State, n *catalogv1.Network) error {
	is := networkObject(n)
	if len(n.GetSpec().GetOverlay().GetSubnets()) > 0 {
		return resource.Errorf(resource.ReasonNotAllowed,
			"%s: only a cluster admin may choose a subnet: omit the subnet to get a free one", is)
	}
	if len(slices.Collect(st.Networks.InProject())) >= maxTenantNetworks {
		return resource.Errorf(resource.ReasonTooMany,
			"%s: the project has %d networks, and only a cluster admin may create more", is, maxTenantNetworks)
	}
	return nil
}

// checkTenantFloatingIP checks a new floating IP of a caller who is not a cluster admin. An address
// outside the network's subnet could belong to any host that the servers or their BGP peer can reach.
func checkTenantFloatingIP(st *catalog.State, a *catalogv1.FloatingIP) error {
	n := st.Networks.Get(a.GetSpec().GetNetworkId())
	for _, ip := range record.FloatingAddresses(a) {
		if !slices.ContainsFunc(record.Subnets(n), func(p netip.Prefix) bool { return p.Contains(ip) }) {
			return resource.Errorf(resource.ReasonNotAllowed,
				"floating-ip %s: only a cluster admin may use %s, which is not in a subnet of network %s",
				a.GetMeta().GetName(), ip, n.GetMeta().GetName())
		}
	}
	return nil
}

// withoutOtherProjects returns the state in which a packet is traced. The workloads of other
// projects look like external hosts, and their networks and rules have no names.
func withoutOtherProjects(st *catalog.State) *catalog.State {
	own := st.Clone()
	for id, m := range st.Machines.All() {
		if !st.Owns(m) {
			own.Machines.Delete(id)
		}
	}
	for id, a := range st.FloatingIPs.All() {
		if !st.Owns(a) {
			own.FloatingIPs.Delete(id)
		}
	}
	for id, n := range st.Networks.All() {
		if tenancy.Network(st, id) == nil {
			own.Networks.Put(id, anonymized(n))
		}
	}
	for id, r := range st.Firewall.All() {
		if !st.Owns(r) {
			own.Firewall.Put(id, anonymized(r))
		}
	}
	return own
}

func anonymized[R interface {
	proto.Message
	record.Named
}](r R) R {
	r = proto.CloneOf(r)
	r.GetMeta().Name = hiddenName
	return r
}

// ownMembers is like members, but omits the NICs of other projects.
func ownMembers(st *catalog.State, n *catalogv1.Network) []*argonv1.NetworkMember {
	return slices.DeleteFunc(members(st, n), func(m *argonv1.NetworkMember) bool { return m.GetMachine() == hiddenName })
}
