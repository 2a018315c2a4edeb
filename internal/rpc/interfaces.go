package rpc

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
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// maxNetworks is what the places on a guest's PCI bus leave.
const maxNetworks = hypervisor.MaxNetworks

// alike are interfaces for a machine that is made like another: in the same networks, with
// addresses of its own.
func alike(list []*argonv1.NetworkInterface) []*argonv1.NetworkInterface {
	others := unnamed(max(1, len(list)))
	for i, n := range list {
		others[i].NetworkId = n.GetNetworkId()
	}
	return others
}

// unnamed are so many interfaces, whose hardware addresses are left open.
func unnamed(n int) []*argonv1.NetworkInterface {
	list := make([]*argonv1.NetworkInterface, n)
	for i := range list {
		list[i] = &argonv1.NetworkInterface{}
	}
	return list
}

// checkNetworks checks what a machine's interfaces are to be, and writes the
// addresses as the catalog does.
func checkNetworks(name string, list []*argonv1.NetworkInterface) error {
	if n := len(list); n > maxNetworks {
		return invalid("machine %s: %d networks: at most %d", name, n, maxNetworks)
	}
	seen := map[string]bool{}
	for _, n := range list {
		if (n.GetNetworkId() == "" || n.GetNetworkId() == userMode) && len(n.GetAddresses()) > 0 {
			return invalid("machine %s: address %s without a network: say which one it is of", name, n.GetAddresses()[0])
		}
		if n.GetMac() == "" {
			continue
		}
		mac, err := hypervisor.ParseMAC(n.GetMac())
		if err != nil {
			return invalid("machine %s: %w", name, err)
		}
		if seen[mac] {
			return invalid("machine %s: the hardware address %s is given twice", name, mac)
		}
		n.Mac, seen[mac] = mac, true
	}
	return nil
}

// freeMACs refuses hardware addresses that another machine has.
func freeMACs(st *catalog.State, machine string, list []*argonv1.NetworkInterface) error {
	for _, n := range list {
		for user := range st.MachinesWithMAC(n.GetMac()) {
			if user.GetMeta().GetName() != machine {
				return failure(reasonInUse, "%s: machine %s has the hardware address %s: choose another", resource{"machine", machine}, user.GetMeta().GetName(), n.GetMac())
			}
		}
	}
	return nil
}

// leaveTakenMACs leaves the addresses open that machines have already, such as the one
// that a copy was made of, and says so.
func leaveTakenMACs(st *catalog.State, list []*argonv1.NetworkInterface) (warnings []string) {
	for _, n := range list {
		for user := range st.MachinesWithMAC(n.GetMac()) {
			warnings = append(warnings, fmt.Sprintf("machine %s has the hardware address %s: a network card gets another one", user.GetMeta().GetName(), n.GetMac()))
			n.Mac = ""
			break
		}
	}
	return warnings
}

// joinNetworks gives a machine's interfaces their networks' ids, and addresses where
// none were asked for.
func joinNetworks(st *catalog.State, m *argonv1.Machine) error {
	is, seen := resource{"machine", m.GetMeta().GetName()}, map[string]bool{}
	for _, i := range m.GetSpec().GetNetworks() {
		if i.NetworkId = networkID(st, i.GetNetworkId()); i.GetNetworkId() == "" {
			continue
		}
		n := st.Networks.Get(i.GetNetworkId())
		if n == nil {
			return notFound("network", i.GetNetworkId())
		}
		if seen[i.GetNetworkId()] {
			return invalid("%s would be in network %s twice", is, n.GetMeta().GetName())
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
	is, of := resource{"machine", m.GetMeta().GetName()}, n.GetMeta().GetName()
	primary := func(a netip.Addr) string {
		for other := range st.MachinesWithAddress(n.GetMeta().GetId(), a.String()) {
			if other.GetMeta().GetId() != m.GetMeta().GetId() {
				return other.GetMeta().GetName()
			}
		}
		return ""
	}
	if n.GetSpec().GetBridged() != nil && len(record.Subnets(n)) == 0 && len(asked) > 0 {
		return nil, invalid("%s: network %s gives no addresses: the machine asks for one there, as any host, or is set up with one", is, of)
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
				return nil, failure(reasonTooMany, "%s: network %s: %w", is, of, err)
			}
		default:
			a = netip.MustParseAddr(rest[i])
			rest = slices.Delete(rest, i, i+1)
			if err := checkAddress(st, n, p, a); err != nil {
				return nil, invalid("%s: network %s: %w", is, of, err)
			}
			if other := primary(a); other != "" {
				return nil, failure(reasonInUse, "%s: machine %s has the address %s: choose another", is, other, a)
			}
		}
		list = append(list, a.String())
	}
	if len(rest) > 0 {
		if _, err := netip.ParseAddr(rest[0]); err != nil {
			return nil, invalid("%s: %.50q is no IP address", is, rest[0])
		}
		var subnets []string
		for _, p := range record.Subnets(n) {
			subnets = append(subnets, p.String())
		}
		return nil, invalid("%s: %s is no address of network %s, or one too many: it has one of %s", is, rest[0], of, strings.Join(subnets, " and one of "))
	}
	return list, nil
}
