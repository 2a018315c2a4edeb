package layout

import (
	"net/netip"
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Change holds a machine's old and new records. A record is nil if the machine did not exist.
type Change struct{ Old, New *catalogv1.Machine }

// ChangedBy reports whether a change to a machine may affect a server's networks. The last two
// arguments are the machine's old and new records, and either may be nil. Most changes to a machine
// are irrelevant to networking.
func ChangedBy(list []Network, serverID string, was, is *catalogv1.Machine) bool {
	near := func(m *catalogv1.Machine) bool {
		return onServer(m, serverID) || slices.ContainsFunc(m.GetSpec().GetNetworks(), func(i *argonv1.NetworkInterface) bool {
			return slices.ContainsFunc(list, func(n Network) bool { return n.ID == i.GetNetworkId() })
		})
	}
	return (near(was) || near(is)) &&
		(!proto.Equal(networkFields(was), networkFields(is)) || preservesClientIP(was) != preservesClientIP(is))
}

// ChangedByServer reports whether a change to a server's record may affect the networks. Only the
// server's addresses, ports and public key matter, because other servers use them.
func ChangedByServer(was, is *argonv1.Server) bool {
	return was.GetAddress() != is.GetAddress() || was.GetDataAddress() != is.GetDataAddress() ||
		was.GetMainNetworkDown() != is.GetMainNetworkDown() || !slices.Equal(clientAddresses(was), clientAddresses(is)) ||
		record.ServerPorts(was) != record.ServerPorts(is) || was.GetEncryption().GetPublicKey() != is.GetEncryption().GetPublicKey()
}

// onServer reports whether a machine is on a server or migrating to it.
func onServer(m *catalogv1.Machine, serverID string) bool {
	return m.GetAssignment().GetServerId() == serverID || m.GetAssignment().GetMigration().GetToServerId() == serverID
}

// networkFields returns the parts of a machine's record that affect networks.
func networkFields(m *catalogv1.Machine) *catalogv1.Machine {
	if len(m.GetSpec().GetNetworks()) == 0 {
		return nil
	}
	a := m.GetAssignment()
	return &catalogv1.Machine{
		Meta: &argonv1.Meta{Name: m.GetMeta().GetName(), Labels: m.GetMeta().GetLabels()},
		Spec: &argonv1.MachineSpec{
			Networks: m.GetSpec().GetNetworks(), BootUrl: m.GetSpec().GetBootUrl(),
			Limits:    &argonv1.Limits{NetworkBytesPerSecond: m.GetSpec().GetLimits().GetNetworkBytesPerSecond()},
			Container: &argonv1.Container{DnsServers: m.GetSpec().GetContainer().GetDnsServers()},
		},
		InstanceOf: &argonv1.InstanceOf{Withdrawn: m.GetInstanceOf().GetWithdrawn()},
		Assignment: &catalogv1.Assignment{
			ServerId: a.GetServerId(), Epoch: a.GetEpoch(),
			Migration: &argonv1.Migration{Id: a.GetMigration().GetId(), ToServerId: a.GetMigration().GetToServerId()},
		},
	}
}

// Update incrementally recomputes a server's networks, as returned by [Of]. The first argument is
// the previous result. The caller must ensure that only floating IPs and the given machines have
// changed since that result was computed. The cost is proportional to the number of changed
// machines. A low cost matters because every server in a network processes each migration in that
// network.
func Update(list []Network, st *catalog.State, serverID string, changes []Change) []Network {
	var next []Network
	for _, n := range joined(st, serverID) {
		i := slices.IndexFunc(list, func(l Network) bool { return l.ID == n.GetMeta().GetId() })
		if i < 0 || len(list[i].Updates)+len(changes) > maxUpdates || list[i].Learning || learns(st, n) {
			next = append(next, network(st, serverID, n))
			continue
		}
		is := list[i]
		is.FloatingIPs = nil
		is.applyChanges(st, serverID, changes)
		next = append(next, is)
	}
	return complete(st, serverID, next)
}

// applyChanges updates a network for the given machine changes.
func (n *Network) applyChanges(st *catalog.State, serverID string, changes []Change) {
	updates := map[string]Member{}
	for _, c := range changes { // removals first, because another machine may now have the interface's addresses
		for _, i := range interfaces(c.Old, n.ID) {
			updates[i.GetMac()] = Member{MAC: i.GetMac()}
		}
	}
	for _, c := range changes {
		for _, i := range interfaces(c.New, n.ID) {
			m := member(st, serverID, c.New, i)
			m.Addresses = slices.DeleteFunc(m.Addresses, func(a netip.Addr) bool { return a.Is6() && !n.HasIPv6() }) // see WithoutIPv6
			updates[i.GetMac()] = m
		}
	}
	n.addUpdates(updates)
	n.updateRules(st, serverID, changes)
	n.updatePeers(st, serverID, changes)
}

// updateRules rebuilds the rules that refer to a changed machine.
func (n *Network) updateRules(st *catalog.State, serverID string, changes []Change) {
	if len(n.Rules) == 0 {
		return
	}
	n.Rules = slices.Clone(n.Rules)
	for i, r := range sortedRules(st, n.ID) {
		if slices.ContainsFunc(changes, func(c Change) bool {
			var was, is Rule
			was.addMachine(r.GetSpec(), serverID, c.Old)
			is.addMachine(r.GetSpec(), serverID, c.New)
			return !reflect.DeepEqual(was, is)
		}) {
			n.Rules[i] = rule(st, serverID, r)
		}
	}
}

// updatePeers updates the list of servers in an encrypted network. It rechecks only the servers
// that are affected by the given machine changes.
func (n *Network) updatePeers(st *catalog.State, serverID string, changes []Change) {
	if !n.Encrypted {
		return
	}
	concerned := map[string]bool{}
	for _, c := range changes {
		for _, id := range slices.Concat(serversOf(c.Old), serversOf(c.New)) {
			concerned[id] = id != serverID
		}
	}
	n.Peers = slices.Clone(n.Peers)
	for id, other := range concerned {
		n.Peers = slices.DeleteFunc(n.Peers, func(p Peer) bool { return p.Inner == InnerAddress(id) })
		for m := range st.MachinesOn(id) {
			if p, ok := peer(st, serverID, id); ok && other && len(interfaces(m, n.ID)) > 0 {
				n.Peers = append(n.Peers, p)
				break
			}
		}
	}
	slices.SortFunc(n.Peers, comparePeers)
}
