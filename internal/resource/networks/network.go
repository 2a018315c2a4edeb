package networks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// maxVNI is the highest VXLAN network identifier, which has 24 bits (RFC 7348).
const maxVNI = 1<<24 - 1

// Pool is the range from which networks get their default subnets, each with a prefix length of
// PoolBits.
var Pool = netip.MustParsePrefix("10.128.0.0/9")

const PoolBits = 16

// Service implements the packet traces and the NIC counters.
type Service struct {
	Env *resource.Env
}

// Kind returns the rules of networks. A server configures a network when a member is assigned to it.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Network, *argonv1.Network]{
		Check: checkRequest, Default: defaultNetwork, Validate: validateNetwork, Plan: planNetwork, Delete: deleteNetwork,
		Show: showNetwork, Inspect: inspectNetwork,
	}
}

// Default returns the default network of a project. Without subnets, it gets free ones.
func Default(subnets []string) *argonv1.Network {
	overlay := &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: subnets}}
	return &argonv1.Network{Meta: &argonv1.Meta{Name: record.DefaultNetwork}, Spec: &argonv1.NetworkSpec{Kind: overlay}}
}

func networkObject(n *catalogv1.Network) resource.Object {
	return resource.Object{Kind: catalog.KindNetwork, Name: n.GetMeta().GetName()}
}

func checkRequest(ctx context.Context, w standard.Write, old, n *catalogv1.Network) error {
	wasBridged, isBridged := old.GetSpec().GetBridged() != nil, n.GetSpec().GetBridged() != nil
	switch admin := resource.IsClusterAdmin(ctx, w.State); {
	case wasBridged && !isBridged:
		return resource.Invalidf("%s is bridged, and cannot have an MTU or other settings of an overlay", networkObject(old))
	case old != nil && !wasBridged && isBridged:
		return resource.Invalidf("%s: this setting applies only to networks created with --bridge", networkObject(old))
	case !admin && isBridged: // Planning would reveal the devices of the servers.
		return resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may manage a bridged network")
	case !admin && old == nil:
		return checkTenantNetwork(w.State, n)
	}
	return nil
}

func defaultNetwork(_ context.Context, st *catalog.State, n *catalogv1.Network) error {
	if n.GetSpec().GetBridged() != nil {
		return nil
	}
	overlay := cmp.Or(n.GetSpec().GetOverlay(), &argonv1.Overlay{})
	n.Spec.Kind = &argonv1.NetworkSpec_Overlay{Overlay: overlay}
	if stored := st.Networks.Get(n.GetMeta().GetId()).GetSpec().GetOverlay(); stored != nil {
		overlay.Encrypted = cmp.Or(overlay.Encrypted, stored.Encrypted)
		if len(overlay.GetSubnets()) == 0 {
			overlay.Subnets = slices.Clone(stored.GetSubnets())
		}
	} else if overlay.Encrypted == nil {
		overlay.Encrypted = new(encryptsInKernel(st))
	}
	if len(overlay.GetSubnets()) == 0 {
		taken, _ := takenSubnets(st)
		p, err := freeSubnet(st, taken)
		if err != nil {
			return resource.Errorf(resource.ReasonTooMany, "%s: %w: specify a subnet in another range", networkObject(n), err)
		}
		overlay.Subnets = []string{p.String(), ipam.UniqueLocal(n.GetMeta().GetId()).String()}
	}
	sorted, err := ParseSubnets(n.GetMeta().GetName(), overlay.GetSubnets())
	for i, p := range sorted {
		overlay.Subnets[i] = p.String()
	}
	return err
}

func validateNetwork(n *catalogv1.Network) error {
	lan := n.GetSpec().GetBridged()
	switch {
	case n.GetMeta().GetName() == userMode:
		return errors.New("this name is reserved for user-mode networking: choose another name")
	case lan.GetVlan() != 0 && lan.GetNic():
		return fmt.Errorf("a VLAN gets its own bridge: do not request a bridge for NIC %s", lan.GetBridge())
	}
	return cmp.Or(validateAddresses(lan), validatePeer(lan))
}

func planNetwork(_ context.Context, w standard.Write, old, n *catalogv1.Network) (err error) {
	st := w.State
	if old != nil {
		return planChange(w, old, n)
	}
	// A server without network support would run machines without their networks. A server that is down may return.
	for _, s := range resource.SortedRecords(&st.Servers) {
		if !record.HasCapability(s, record.CapNetworks) {
			const advice = "run it as root and not on a loopback address, check its log, or remove the server if it is permanently lost"
			return resource.Errorf(resource.ReasonUnsuitable, "%s: server %s has not reported support for networks: %s",
				networkObject(n), s.GetMeta().GetName(), advice)
		}
	}
	w.Txn.Serialize(st.Revision) // Subnets can overlap without being equal, so no claim protects them.
	if n.Vni, err = freeVNI(st); err != nil {
		return err
	}
	if n.GetSpec().GetBridged() != nil {
		return cmp.Or(checkUplink(st, networkObject(n), n.GetSpec().GetBridged()), checkRangeFree(st, n))
	}
	return cmp.Or(checkSubnetsFree(st, n), checkEncryption(st, n), checkMTU(st, n))
}

func checkSubnetsFree(st *catalog.State, n *catalogv1.Network) error {
	taken, whose := takenSubnets(st)
	for _, p := range record.Subnets(n) {
		if i := ipam.Overlapping(p, taken); i >= 0 {
			return resource.Errorf(resource.ReasonInUse, "%s: subnet %s overlaps %s of %s: choose another subnet",
				networkObject(n), p, taken[i], whose[i])
		}
	}
	return nil
}

// ParseSubnets parses the subnets of one network: at most one per address family, with IPv4 first.
// The order matters, because a machine's addresses are listed in the same order and published ports
// are forwarded to its first address.
func ParseSubnets(network string, subnets []string) (list []netip.Prefix, err error) {
	for _, text := range subnets {
		p, err := ipam.ParseSubnet(text)
		if err != nil {
			return nil, resource.Invalidf("network %s: %w", network, err)
		}
		if i := slices.IndexFunc(list, func(o netip.Prefix) bool { return o.Addr().Is4() == p.Addr().Is4() }); i >= 0 {
			return nil, resource.Invalidf("network %s: %s and %s have the same address family: "+
				"specify one IPv4 subnet, one IPv6 subnet, or one of each",
				network, list[i], p)
		}
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
	return list, nil
}

// fallbackPool replaces Pool if the servers have routes to all of it. Docker allocates its subnets
// from the lower half of 172.16.0.0/12 first.
var fallbackPool = netip.MustParsePrefix("172.24.0.0/13")

// freeSubnet returns an IPv4 subnet that is not taken and to which no server has a route. If there is
// none, it ignores summary routes that cover all of Pool, such as 10.0.0.0/8, and the reports of
// confined servers.
func freeSubnet(st *catalog.State, taken []netip.Prefix) (netip.Prefix, error) {
	routed := routedSubnets(st, false)
	for _, pool := range []netip.Prefix{Pool, fallbackPool} {
		if p, err := ipam.FreeSubnet(pool, poolBits(st), slices.Concat(taken, routed)); err == nil {
			return p, nil
		}
	}
	specific := slices.DeleteFunc(routedSubnets(st, true), func(p netip.Prefix) bool { return p.Bits() <= Pool.Bits() })
	return ipam.FreeSubnet(Pool, poolBits(st), slices.Concat(taken, specific))
}

// routedSubnets returns the subnets that the servers are connected to or have routes to.
func routedSubnets(st *catalog.State, skipConfined bool) []netip.Prefix {
	subnets := map[netip.Prefix]bool{}
	for s := range st.Servers.Values() {
		if skipConfined && !record.HasRole(s, record.RoleVote) {
			continue
		}
		for _, text := range slices.Concat(s.GetHostAddresses(), s.GetHostRoutes()) {
			if p, err := netip.ParsePrefix(text); err == nil {
				subnets[p.Masked()] = true
			}
		}
	}
	return slices.Collect(maps.Keys(subnets))
}

// takenSubnets returns the address ranges that are already in use, with the owner of each: the
// subnets of existing networks, the infrastructure and the floating IPs. A new network must not
// overlap them, or a server's traffic to these addresses would be routed into that network.
func takenSubnets(st *catalog.State) (taken []netip.Prefix, whose []string) {
	for n := range st.Networks.Values() {
		for _, p := range record.Subnets(n) {
			taken, whose = append(taken, p), append(whose, resource.Describe(st, "network", n))
		}
	}
	owners := workload.Infrastructure(st)
	for _, a := range slices.SortedFunc(maps.Keys(owners), netip.Addr.Compare) {
		taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, owners[a])
	}
	for f := range st.FloatingIPs.Values() {
		for _, a := range record.FloatingAddresses(f) {
			taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, resource.Describe(st, "floating-ip", f))
		}
	}
	return taken, whose
}

// UserOf describes the overlay network, workload or floating IP that has an address, or returns "".
func UserOf(st *catalog.State, a netip.Addr) string {
	for n := range st.Networks.Values() {
		id := n.GetMeta().GetId()
		if record.InOverlay(n, a) {
			return resource.Describe(st, "network", n)
		}
		for m := range st.MachinesWithAddress(id, a.String()) {
			return resource.Describe(st, record.Noun(m), m)
		}
		for app := range st.AppsWithAddress(id, a.String()) {
			return resource.Describe(st, record.AppNoun(app), app)
		}
	}
	for f := range st.FloatingIPs.Values() {
		if slices.Contains(f.GetSpec().GetIps(), a.String()) {
			return resource.Describe(st, "floating-ip", f)
		}
	}
	return ""
}

// freeVNI returns the lowest unused VNI.
func freeVNI(st *catalog.State) (uint32, error) {
	taken := map[uint32]bool{}
	for n := range st.Networks.Values() {
		taken[n.GetVni()] = true
	}
	for n := uint32(1); n <= maxVNI; n++ {
		if !taken[n] {
			return n, nil
		}
	}
	return 0, resource.Errorf(resource.ReasonTooMany, "maximum number of networks reached")
}

func showNetwork(st *catalog.State, _ authz.Rights, n *catalogv1.Network, out *argonv1.Network) bool {
	out.Status = &argonv1.NetworkStatus{Vni: n.GetVni(), Interfaces: uint32(len(ownMembers(st, n)))}
	if lan := n.GetSpec().GetBridged(); lan != nil {
		out.Status.UnavailableServers, out.Status.Problems = serversWithout(st, lan), problemsWith(st, lan)
	} else if !n.GetSpec().GetOverlay().GetEncrypted() {
		out.Status.Warnings = []string{unencryptedWarning}
	}
	out.Status.Problems = append(out.Status.Problems, firewallProblems(st, n)...)
	schema.SetConditions(out, strings.Join(out.GetStatus().GetProblems(), "; "), "")
	return true
}

func inspectNetwork(
	ctx context.Context, env *resource.Env, st *catalog.State, n *catalogv1.Network, out *argonv1.Network,
) {
	out.Status.Members = ownMembers(st, n)
	Service{Env: env}.addCounters(ctx, st, out.Status.Members)
}

// firewallProblems describes the host firewalls that drop a network's traffic.
func firewallProblems(st *catalog.State, n *catalogv1.Network) (list []string) {
	for s := range st.Servers.Values() {
		for _, c := range s.GetFirewallConflicts() {
			if slices.Contains(c.GetNetworkIds(), n.GetMeta().GetId()) {
				list = append(list, record.DescribeFirewallConflict(s, c))
			}
		}
	}
	slices.Sort(list)
	return list
}

// members returns the interfaces in a network, sorted by address.
func members(st *catalog.State, n *catalogv1.Network) []*argonv1.NetworkMember {
	var list []*argonv1.NetworkMember
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		for _, i := range m.GetSpec().GetNetworks() {
			if i.GetNetworkId() != n.GetMeta().GetId() {
				continue
			}
			member := &argonv1.NetworkMember{
				Machine: m.GetMeta().GetName(), Mac: i.GetMac(), Addresses: i.GetAddresses(), Aliases: i.GetAliases(),
			}
			if !st.Owns(m) {
				member.Machine = hiddenName
			} else if on := m.GetAssignment().GetServerId(); on != "" {
				member.Server = resource.ServerName(st, on)
			}
			list = append(list, member)
		}
	}
	slices.SortFunc(list, func(a, b *argonv1.NetworkMember) int {
		return cmp.Or(firstAddress(a).Compare(firstAddress(b)), cmp.Compare(a.GetMac(), b.GetMac()))
	})
	return list
}

func firstAddress(m *argonv1.NetworkMember) netip.Addr {
	for _, text := range m.GetAddresses() {
		if a, err := netip.ParseAddr(text); err == nil {
			return a
		}
	}
	return netip.Addr{}
}

func deleteNetwork(ctx context.Context, w standard.Write, n *catalogv1.Network) error {
	w.Txn.Serialize(w.State.Revision) // An app may be joining the network.
	var users []schema.Object
	for app := range w.State.AppsIn(n.GetMeta().GetId()) {
		users = append(users, app)
	}
	for m := range w.State.MachinesIn(n.GetMeta().GetId()) {
		users = append(users, m)
	}
	return w.CheckUnused(ctx, catalog.KindNetwork, n.GetMeta(), users)
}
