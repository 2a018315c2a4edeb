package networkops

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// MaxNetworks is what the places on a guest's PCI bus leave.
const MaxNetworks = hypervisor.MaxNetworks

// CloneInterfaces are interfaces for a machine that is made like another: in the same networks, with
// addresses of its own.
func CloneInterfaces(list []*argonv1.NetworkInterface) []*argonv1.NetworkInterface {
	others := BlankInterfaces(max(1, len(list)))
	for i, n := range list {
		others[i].NetworkId = n.GetNetworkId()
	}
	return others
}

// BlankInterfaces are so many interfaces, whose hardware addresses are left open.
func BlankInterfaces(n int) []*argonv1.NetworkInterface {
	list := make([]*argonv1.NetworkInterface, n)
	for i := range list {
		list[i] = &argonv1.NetworkInterface{}
	}
	return list
}

// CheckNetworks checks what a machine's interfaces are to be, and writes the
// addresses as the catalog does.
func CheckNetworks(name string, list []*argonv1.NetworkInterface) error {
	if n := len(list); n > MaxNetworks {
		return ops.Invalidf("machine %s: %d networks: at most %d", name, n, MaxNetworks)
	}
	seen := map[string]bool{}
	for _, n := range list {
		if (n.GetNetworkId() == "" || n.GetNetworkId() == userMode) && len(n.GetAddresses()) > 0 {
			return ops.Invalidf("machine %s: address %s without a network: say which one it is of", name, n.GetAddresses()[0])
		}
		if n.GetMac() == "" {
			continue
		}
		mac, err := hypervisor.ParseMAC(n.GetMac())
		if err != nil {
			return ops.Invalidf("machine %s: %w", name, err)
		}
		if seen[mac] {
			return ops.Invalidf("machine %s: the hardware address %s is given twice", name, mac)
		}
		n.Mac, seen[mac] = mac, true
	}
	return nil
}

// CheckMACsFree refuses hardware addresses that another machine has.
func CheckMACsFree(st *catalog.State, machine string, list []*argonv1.NetworkInterface) error {
	for _, n := range list {
		for user := range st.MachinesWithMAC(n.GetMac()) {
			if user.GetMeta().GetName() != machine {
				return ops.Errorf(ops.ReasonInUse, "%s: machine %s has the hardware address %s: choose another", ops.Resource{Kind: "machine", Name: machine}, user.GetMeta().GetName(), n.GetMac())
			}
		}
	}
	return nil
}

// ClearDuplicateMACs leaves the addresses open that machines have already, such as the one
// that a copy was made of, and says so.
func ClearDuplicateMACs(st *catalog.State, list []*argonv1.NetworkInterface) (warnings []string) {
	for _, n := range list {
		for user := range st.MachinesWithMAC(n.GetMac()) {
			warnings = append(warnings, fmt.Sprintf("machine %s has the hardware address %s: a network card gets another one", user.GetMeta().GetName(), n.GetMac()))
			n.Mac = ""
			break
		}
	}
	return warnings
}

// JoinNetworks gives a machine's interfaces their networks' ids, and addresses where
// none were asked for.
func JoinNetworks(st *catalog.State, m *argonv1.Machine) error {
	is, seen := ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}, map[string]bool{}
	for _, i := range m.GetSpec().GetNetworks() {
		if i.NetworkId = NetworkID(st, i.GetNetworkId()); i.GetNetworkId() == "" {
			continue
		}
		n := st.Networks.Get(i.GetNetworkId())
		if n == nil {
			return ops.NotFound("network", i.GetNetworkId())
		}
		if seen[i.GetNetworkId()] {
			return ops.Invalidf("%s would be in network %s twice", is, n.GetMeta().GetName())
		}
		seen[i.GetNetworkId()] = true
		list, err := addresses(st, m, n, i.GetAddresses())
		if err != nil {
			return err
		}
		i.Addresses = list
	}
	return nil
}

// addresses are those of a machine in a network, one of each subnet: that which is asked
// for, or a free one.
func addresses(st *catalog.State, m *argonv1.Machine, n *argonv1.Network, asked []string) (list []string, err error) {
	is, of := ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}, n.GetMeta().GetName()
	primary := func(a netip.Addr) string {
		for other := range st.MachinesWithAddress(n.GetMeta().GetId(), a.String()) {
			if other.GetMeta().GetId() != m.GetMeta().GetId() {
				return other.GetMeta().GetName()
			}
		}
		return ""
	}
	if n.GetSpec().GetBridged() != nil && len(record.Subnets(n)) == 0 && len(asked) > 0 {
		return nil, ops.Invalidf("%s: network %s gives no addresses: the machine asks for one there, as any host, or is set up with one", is, of)
	}
	rest := slices.Clone(asked)
	for _, p := range record.Subnets(n) {
		i := slices.IndexFunc(rest, func(text string) bool {
			a, err := netip.ParseAddr(text)
			return err == nil && p.Contains(a)
		})
		var a netip.Addr
		switch {
		case i < 0:
			a, err = machines.FreeAddress(st, n, p, m.GetMeta().GetId())
			if errors.Is(err, ipam.ErrExhausted) {
				return nil, ops.Errorf(ops.ReasonTooMany, "%s: network %s: %w", is, of, err)
			}
		default:
			a = netip.MustParseAddr(rest[i])
			rest = slices.Delete(rest, i, i+1)
			if err := checkAddress(st, n, p, a); err != nil {
				return nil, ops.Invalidf("%s: network %s: %w", is, of, err)
			}
			if other := primary(a); other != "" {
				return nil, ops.Errorf(ops.ReasonInUse, "%s: machine %s has the address %s: choose another", is, other, a)
			}
		}
		list = append(list, a.String())
	}
	if len(rest) > 0 {
		if _, err := netip.ParseAddr(rest[0]); err != nil {
			return nil, ops.Invalidf("%s: %.50q is no IP address", is, rest[0])
		}
		var subnets []string
		for _, p := range record.Subnets(n) {
			subnets = append(subnets, p.String())
		}
		return nil, ops.Invalidf("%s: %s is no address of network %s, or one too many: it has one of %s", is, rest[0], of, strings.Join(subnets, " and one of "))
	}
	return list, nil
}

// DefaultInterfaces are those of a machine that nobody said anything about: the first is in the
// default network, if there is one.
func DefaultInterfaces(st *catalog.State, n int) []*argonv1.NetworkInterface {
	list := BlankInterfaces(max(1, n))
	if usual, ok := ops.ByName(&st.Networks, record.DefaultNetwork); ok {
		list[0].NetworkId = usual.GetMeta().GetId()
	}
	return list
}

// userMode is what the network of an interface that is in none is called.
const userMode = "user"

// NetworkID finds a network by its name or its id; what is neither is returned as it is.
func NetworkID(st *catalog.State, name string) string {
	if name == userMode {
		return ""
	}
	if n, ok := ops.ByName(&st.Networks, name); ok {
		return n.GetMeta().GetId()
	}
	return name
}
