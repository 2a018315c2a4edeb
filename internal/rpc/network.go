package rpc

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// maxNumber is the highest that 24 bits have (RFC 7348).
const maxNumber = 1<<24 - 1

// Networks get their subnets from pool unless told otherwise, so large each.
var pool = netip.MustParsePrefix("10.128.0.0/9")

const poolBits = 16

type networkService struct{ *API }

// CreateNetwork answers once the network is recorded. A server makes its part of it when
// it gets a machine that is in it.
func (s networkService) CreateNetwork(ctx context.Context, req *connect.Request[argonv1.CreateNetworkRequest]) (*connect.Response[argonv1.CreateNetworkResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	var n *argonv1.Network
	st, err := p.changed(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		if n, err = planNetwork(st, req.Msg); err != nil {
			return err
		}
		// Two calls that take overlapping subnets meet at this record; see planMachine.
		txn.Create(n).Put(proto.CloneOf(oldest(st)))
		return nil
	})
	if err != nil {
		return nil, err
	}
	if now := st.Networks.Get(n.GetMeta().GetId()); now != nil {
		n = now
	}
	return answer(&argonv1.CreateNetworkResponse{Network: networkView(st, n)}, nil)
}

func planNetwork(st *catalog.State, req *argonv1.CreateNetworkRequest) (*argonv1.Network, error) {
	name := req.GetName()
	if err := freeName(st, name); err != nil {
		return nil, err
	}
	// One that knows of none would run machines without theirs. So might one that is lost, when
	// it comes back: it is asked, too, as long as it is in the cluster.
	for _, s := range sorted(&st.Servers) {
		if !record.HasCapability(s, record.CapNetworks) {
			return nil, failure(reasonUnsuitable, "%s: server %s has not said that it can have networks: run argon there as root, and see its log; or remove it, if it is lost for good", resource{"network", name}, s.GetMeta().GetName())
		}
	}
	n := &argonv1.Network{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name}}
	var err error
	if lan := req.GetSpec().GetBridged(); lan != nil {
		n.Spec, err = planLAN(st, name, lan)
	} else {
		n.Spec, err = planOverlay(st, n.GetMeta(), req.GetSpec().GetOverlay())
	}
	if err != nil {
		return nil, err
	}
	n.Vni, err = freeNumber(st)
	return n, err
}

// freeName refuses a name that no new network can have.
func freeName(st *catalog.State, name string) error {
	if err := checkName("network", name); err != nil {
		return err
	}
	if name == userMode {
		return invalid("network %s: a machine that is in no network is said to be in that: choose another name", name)
	}
	if _, ok := byName(&st.Networks, name); ok {
		return exists("network", name)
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
		p, err := ipam.FreeSubnet(pool, poolBits, taken)
		if err != nil {
			return nil, failure(reasonTooMany, "%s: %w: give it a subnet of another range", resource{"network", name}, err)
		}
		overlay.Subnets = []string{p.String(), ipam.UniqueLocal(is.GetId()).String()}
	}
	own, err := parseSubnets(name, overlay.GetSubnets())
	if err != nil {
		return nil, err
	}
	overlay.Subnets = nil
	for _, p := range own {
		overlay.Subnets = append(overlay.Subnets, p.String())
		if i := ipam.Overlapping(p, taken); i >= 0 {
			return nil, failure(reasonInUse, "%s: subnet %s has addresses in common with %s, which %s has: choose another", resource{"network", name}, p, taken[i], whose[i])
		}
	}
	if err := planEncryption(st, name, overlay); err != nil {
		return nil, err
	}
	return &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}, nil
}

// parseSubnets reads those of one network: at most one of each kind, that of IPv4 first. So are
// the addresses of machines, and a published port leads to the first.
func parseSubnets(network string, subnets []string) (list []netip.Prefix, err error) {
	for _, text := range subnets {
		p, err := ipam.ParseSubnet(text)
		if err != nil {
			return nil, invalid("network %s: %w", network, err)
		}
		if i := slices.IndexFunc(list, func(o netip.Prefix) bool { return o.Addr().Is4() == p.Addr().Is4() }); i >= 0 {
			return nil, invalid("network %s: %s and %s are of one kind: give it one subnet of IPv4, one of IPv6, or one of each", network, list[i], p)
		}
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
	return list, nil
}

// takenSubnets are those of other networks, the servers' own addresses, and those that follow
// machines: what a server sends there must not end in a network of machines.
func takenSubnets(st *catalog.State) (taken []netip.Prefix, whose []string) {
	for n := range st.Networks.Values() {
		for _, p := range record.Subnets(n) {
			taken, whose = append(taken, p), append(whose, resource{"network", n.GetMeta().GetName()}.String())
		}
	}
	for s := range st.Servers.Values() {
		for _, a := range record.HostAddresses(s) {
			taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, resource{"server", s.GetMeta().GetName()}.String())
		}
	}
	for follows := range st.FloatingIPs.Values() {
		for _, text := range follows.GetSpec().GetIps() {
			if a, err := netip.ParseAddr(text); err == nil {
				taken, whose = append(taken, netip.PrefixFrom(a, a.BitLen())), append(whose, resource{"floating-ip", follows.GetMeta().GetName()}.String())
			}
		}
	}
	return taken, whose
}

// freeNumber is the lowest that no network has.
func freeNumber(st *catalog.State) (uint32, error) {
	taken := map[uint32]bool{}
	for n := range st.Networks.Values() {
		taken[n.GetVni()] = true
	}
	for n := uint32(1); n <= maxNumber; n++ {
		if !taken[n] {
			return n, nil
		}
	}
	return 0, failure(reasonTooMany, "there are as many networks as there can be")
}

func networkView(st *catalog.State, n *argonv1.Network) *argonv1.NetworkView {
	v := &argonv1.NetworkView{Network: n, Interfaces: uint32(len(members(st, n)))}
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
	return v
}

// members are who is in a network, by their addresses.
func members(st *catalog.State, n *argonv1.Network) []*argonv1.NetworkMember {
	var list []*argonv1.NetworkMember
	for m := range st.MachinesIn(n.GetMeta().GetId()) {
		for _, i := range m.GetSpec().GetNetworks() {
			if i.GetNetworkId() != n.GetMeta().GetId() {
				continue
			}
			member := &argonv1.NetworkMember{Machine: m.GetMeta().GetName(), Mac: i.GetMac(), Addresses: i.GetAddresses()}
			if on := m.GetAssignment().GetServerId(); on != "" {
				member.Server = serverName(st, on)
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

func (s networkService) ListNetworks(ctx context.Context, req *connect.Request[argonv1.ListNetworksRequest]) (*connect.Response[argonv1.ListNetworksResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, byNames(&st.Networks, req.Msg.GetNamePrefix()), func(*argonv1.Network) bool { return true })
	return answer(&argonv1.ListNetworksResponse{Networks: views(st, list, networkView), NextPageToken: next}, err)
}

func (s networkService) GetNetwork(ctx context.Context, req *connect.Request[argonv1.GetNetworkRequest]) (*connect.Response[argonv1.GetNetworkResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	n, ok := byName(&st.Networks, req.Msg.GetName())
	if !ok {
		return nil, notFound("network", req.Msg.GetName())
	}
	return answer(&argonv1.GetNetworkResponse{Network: networkView(st, n), Members: members(st, n)}, nil)
}

// RemoveNetwork forgets the network; servers take down what they have of it.
func (s networkService) RemoveNetwork(ctx context.Context, req *connect.Request[argonv1.RemoveNetworkRequest]) (*connect.Response[argonv1.RemoveNetworkResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name := req.Msg.GetName()
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		n, ok := byName(&st.Networks, name)
		if !ok {
			return notFound("network", name)
		}
		if err := unchanged("network", n.GetMeta(), req.Msg); err != nil {
			return err
		}
		var users []string
		for _, m := range members(st, n) {
			users = append(users, m.GetMachine())
		}
		if len(users) > 0 {
			return failure(reasonInUse, "%s: %s in it: first have them leave it (`argon machine network rm`), or remove them", resource{"network", name}, areIn(users))
		}
		if err := keptBy(resource{"network", name}, slices.Collect(st.AddressesIn(n.GetMeta().GetId()))); err != nil {
			return err
		}
		var rules []string
		for _, r := range inOrder(st.RulesFor(n.GetMeta().GetId())) {
			rules = append(rules, r.GetMeta().GetName())
		}
		if len(rules) > 0 {
			return failure(reasonInUse, "%s has %s: remove that first (`argon firewall rm`)", resource{"network", name}, some("firewall rule", rules))
		}
		txn.Delete(n)
		return nil
	})
	return answer(&argonv1.RemoveNetworkResponse{}, err)
}

func areIn(machines []string) string {
	if len(machines) == 1 {
		return some("machine", machines) + " is"
	}
	return some("machine", machines) + " are"
}
