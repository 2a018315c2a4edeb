package networks

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

// maxVNI is the highest VXLAN network identifier, which has 24 bits (RFC 7348).
const maxVNI = 1<<24 - 1

// Pool is the range from which networks get their default subnets, each with a prefix length of
// PoolBits.
var Pool = netip.MustParsePrefix("10.128.0.0/9")

const PoolBits = 16

// Service implements the operations on networks, including packet traces.
type Service struct {
	Env *resource.Env
}

// CreateNetwork returns once the network is recorded. A server configures the network locally when
// a machine in that network is assigned to it.
func (s Service) CreateNetwork(ctx context.Context, req *argonv1.CreateNetworkRequest) (*argonv1.CreateNetworkResponse, error) {
	var n *argonv1.Network
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		if n, err = PlanCreate(ctx, st, req); err != nil {
			return err
		}
		// Every network creation writes the oldest server's record. Two concurrent creations
		// therefore conflict and cannot produce overlapping subnets. planMachine uses the same
		// technique.
		txn.Create(n).Put(proto.CloneOf(resource.OldestServer(st)))
		return nil
	})
	if err != nil {
		return nil, err
	}
	if now := st.Networks.Get(n.GetMeta().GetId()); now != nil {
		n = now
	}
	return &argonv1.CreateNetworkResponse{Network: NetworkView(st, n)}, nil
}

// PlanCreate validates a request on behalf of the caller, and returns the new network's record.
func PlanCreate(ctx context.Context, st *catalog.State, req *argonv1.CreateNetworkRequest) (*argonv1.Network, error) {
	admin := resource.IsClusterAdmin(ctx, st)
	if !admin && req.GetSpec().GetBridged() != nil { // Planning would reveal the devices of the servers.
		return nil, resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may create a bridged network")
	}
	n, err := planNetwork(st, req)
	if err != nil || admin {
		return n, err
	}
	return n, checkTenantNetwork(st, req)
}

func planNetwork(st *catalog.State, req *argonv1.CreateNetworkRequest) (*argonv1.Network, error) {
	name := req.GetName()
	if err := checkNewName(st, name); err != nil {
		return nil, err
	}
	// A server without network support would run machines without their networks. Check every
	// member of the cluster, including servers that are down, because they may come back.
	for _, s := range resource.SortedRecords(&st.Servers) {
		if !record.HasCapability(s, record.CapNetworks) {
			return nil, resource.Errorf(resource.ReasonUnsuitable, "%s: server %s has not reported support for networks: run the server as root and check its log, or remove the server if it is permanently lost", resource.Object{Kind: "network", Name: name}, s.GetMeta().GetName())
		}
	}
	n := &argonv1.Network{Meta: st.NewMeta(name)}
	var err error
	if lan := req.GetSpec().GetBridged(); lan != nil {
		n.Spec, err = planBridged(st, name, lan)
	} else {
		n.Spec, err = planOverlay(st, n.GetMeta(), req.GetSpec().GetOverlay())
	}
	if err != nil {
		return nil, err
	}
	if err := resource.SetLabels("network", n.GetMeta(), req.GetLabels(), nil); err != nil {
		return nil, err
	}
	n.Vni, err = freeVNI(st)
	return n, err
}

// checkNewName rejects a name that is invalid, reserved or taken.
func checkNewName(st *catalog.State, name string) error {
	if err := resource.CheckName("network", name); err != nil {
		return err
	}
	if name == userMode {
		return resource.Invalidf("network %s: this name is reserved for user-mode networking: choose another name", name)
	}
	if tenancy.Network(st, name) != nil {
		return resource.AlreadyExists("network", name)
	}
	return nil
}

func planOverlay(st *catalog.State, is *argonv1.Meta, asked *argonv1.Overlay) (*argonv1.NetworkSpec, error) {
	name := is.GetName()
	overlay := proto.CloneOf(asked)
	if overlay == nil {
		overlay = &argonv1.Overlay{}
	}
	taken, whose := takenSubnets(st)
	if len(overlay.GetSubnets()) == 0 {
		p, err := freeSubnet(st, taken)
		if err != nil {
			return nil, resource.Errorf(resource.ReasonTooMany, "%s: %w: specify a subnet in another range", resource.Object{Kind: "network", Name: name}, err)
		}
		overlay.Subnets = []string{p.String(), ipam.UniqueLocal(is.GetId()).String()}
	}
	own, err := ParseSubnets(name, overlay.GetSubnets())
	if err != nil {
		return nil, err
	}
	overlay.Subnets = nil
	for _, p := range own {
		overlay.Subnets = append(overlay.Subnets, p.String())
		if i := ipam.Overlapping(p, taken); i >= 0 {
			return nil, resource.Errorf(resource.ReasonInUse, "%s: subnet %s overlaps %s of %s: choose another subnet", resource.Object{Kind: "network", Name: name}, p, taken[i], whose[i])
		}
	}
	if err := cmp.Or(planEncryption(st, name, overlay), checkMTU(st, name, overlay)); err != nil {
		return nil, err
	}
	return &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}, nil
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
			return nil, resource.Invalidf("network %s: %s and %s have the same address family: specify one IPv4 subnet, one IPv6 subnet, or one of each", network, list[i], p)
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
// subnets of existing networks, the servers' addresses and the floating IPs. A new network must not
// overlap them, or a server's traffic to these addresses would be routed into that network.
func takenSubnets(st *catalog.State) (taken []netip.Prefix, whose []string) {
	for n := range st.Networks.Values() {
		for _, p := range record.Subnets(n) {
			taken, whose = append(taken, p), append(whose, resource.Describe(st, "network", n))
		}
	}
	for s := range st.Servers.Values() {
		for _, a := range record.HostAddresses(s) {
			taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, resource.Object{Kind: "server", Name: s.GetMeta().GetName()}.String())
		}
	}
	for follows := range st.FloatingIPs.Values() {
		for _, text := range follows.GetSpec().GetIps() {
			if a, err := netip.ParseAddr(text); err == nil {
				taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, resource.Describe(st, "floating-ip", follows))
			}
		}
	}
	if a := consoleip.Of(st.Cluster); a.IsValid() {
		taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, "the console")
	}
	return taken, whose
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

// NetworkView returns the API view of a network.
func NetworkView(st *catalog.State, n *argonv1.Network) *argonv1.NetworkView {
	v := &argonv1.NetworkView{Network: n, Interfaces: uint32(len(ownMembers(st, n)))}
	if o := n.GetSpec().GetOverlay(); o != nil && !o.GetEncrypted() {
		v.Warnings = []string{unencryptedWarning}
	}
	if lan := n.GetSpec().GetBridged(); lan != nil {
		if lan.GetBgpPeer().GetPassword() != "" {
			v.Network = proto.CloneOf(n)
			v.Network.Spec.GetBridged().BgpPeer.Password = ""
		}
		v.UnavailableServers, v.Problems = serversWithout(st, lan), problemsWith(st, lan)
	}
	v.Problems = append(v.Problems, firewallProblems(st, n)...)
	return v
}

// firewallProblems describes the host firewalls that drop a network's traffic.
func firewallProblems(st *catalog.State, n *argonv1.Network) (list []string) {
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
func members(st *catalog.State, n *argonv1.Network) []*argonv1.NetworkMember {
	var list []*argonv1.NetworkMember
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		for _, i := range m.GetSpec().GetNetworks() {
			if i.GetNetworkId() != n.GetMeta().GetId() {
				continue
			}
			member := &argonv1.NetworkMember{Machine: m.GetMeta().GetName(), Mac: i.GetMac(), Addresses: i.GetAddresses(), Aliases: i.GetAliases()}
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

func (s Service) ListNetworks(ctx context.Context, req *argonv1.ListNetworksRequest) (*argonv1.ListNetworksResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	name := func(n *argonv1.Network) string { return n.GetMeta().GetName() }
	list, next, err := resource.Page(req, resource.FromSlice(tenancy.Networks(st), name), func(n *argonv1.Network) bool {
		return strings.HasPrefix(name(n), req.GetNamePrefix())
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.ListNetworksResponse{Networks: resource.MapViews(st, list, NetworkView), NextPageToken: next}, nil
}

func (s Service) GetNetwork(ctx context.Context, req *argonv1.GetNetworkRequest) (*argonv1.GetNetworkResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	n := tenancy.Network(st, req.GetName())
	if n == nil {
		return nil, resource.NotFound("network", req.GetName())
	}
	res := &argonv1.GetNetworkResponse{Network: NetworkView(st, n), Members: ownMembers(st, n)}
	if req.GetCounters() {
		s.addCounters(ctx, st, res.GetMembers())
	}
	return res, nil
}

// RemoveNetwork deletes the network's record. Servers then tear down their parts of it.
func (s Service) RemoveNetwork(ctx context.Context, req *argonv1.RemoveNetworkRequest) (*argonv1.RemoveNetworkResponse, error) {
	name := req.GetName()
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		n, ok := resource.ByName(&st.Networks, name)
		if !ok {
			return resource.NotFound("network", name)
		}
		if err := resource.CheckRevision("network", n.GetMeta(), req); err != nil {
			return err
		}
		if err := cmp.Or(checkNotShared(st, n), checkNoMembers(st, n)); err != nil {
			return err
		}
		if err := CheckNoFloatingIPs(resource.Object{Kind: "network", Name: name}, slices.Collect(st.FloatingIPsIn(n.GetMeta().GetId()))); err != nil {
			return err
		}
		var rules []string
		for _, r := range resource.SortByName(st.RulesFor(n.GetMeta().GetId())) {
			rules = append(rules, r.GetMeta().GetName())
		}
		if len(rules) > 0 {
			return resource.Errorf(resource.ReasonInUse, "%s still has %s, which must be removed first", resource.Object{Kind: "network", Name: name}, describe.Names("firewall rule", rules)).
				Suggest(resource.Remedy(resource.ActionRemove, "rule", rules[0]))
		}
		txn.Delete(n)
		resource.GuardAppSpecs(st, txn)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveNetworkResponse{}, nil
}

// checkNoMembers returns an error if a machine, an app or an app instance is attached to a network.
func checkNoMembers(st *catalog.State, n *argonv1.Network) error {
	is := resource.Object{Kind: "network", Name: n.GetMeta().GetName()}
	var machines, apps, shares []string
	addApp := func(name string, s *argonv1.MachineSpec) {
		list := &apps
		if record.IsFileServer(s) {
			list = &shares
		}
		if !slices.Contains(*list, name) {
			*list = append(*list, name)
		}
	}
	for _, g := range resource.SortByName(st.AppsIn(n.GetMeta().GetId())) {
		addApp(g.GetMeta().GetName(), g.GetSpec().GetTemplate())
	}
	for _, member := range members(st, n) {
		m := catalog.Named(&st.Machines, member.GetMachine())
		if app := m.GetInstanceOf().GetApp(); app == "" {
			machines = append(machines, m.GetMeta().GetName())
		} else {
			addApp(app, m.GetSpec())
		}
	}
	const attached = "%s: %s still attached and must be detached or removed first"
	switch {
	case len(machines) > 0:
		return resource.Errorf(resource.ReasonInUse, attached, is, subject("machine", machines)).Suggest(resource.RemedyWith(resource.ActionLeaveNetwork, "machine", machines[0], is.Name))
	case len(apps) > 0:
		return resource.Errorf(resource.ReasonInUse, attached, is, subject("app", apps)).Suggest(resource.Remedy(resource.ActionShow, "app", apps[0]))
	case len(shares) > 0:
		return resource.Errorf(resource.ReasonInUse, "%s: %s still attached and must be removed first", is, subject("share", shares))
	}
	return nil
}

func subject(kind string, names []string) string {
	if len(names) == 1 {
		return describe.Names(kind, names) + " is"
	}
	return describe.Names(kind, names) + " are"
}
