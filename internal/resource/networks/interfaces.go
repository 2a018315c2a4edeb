package networks

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// MaxNetworks is the maximum number of NICs, limited by the slots on a guest's PCI bus.
const MaxNetworks = hypervisor.MaxNetworks

// CloneInterfaces returns the interfaces for a clone of a machine: in the same networks, but
// without its addresses, aliases and anti-spoofing exceptions.
func CloneInterfaces(list []*argonv1.NetworkInterface) []*argonv1.NetworkInterface {
	others := BlankInterfaces(max(1, len(list)))
	for i, n := range list {
		others[i].NetworkId = n.GetNetworkId()
	}
	return others
}

// BlankInterfaces returns n interfaces without MAC addresses.
func BlankInterfaces(n int) []*argonv1.NetworkInterface {
	list := make([]*argonv1.NetworkInterface, n)
	for i := range list {
		list[i] = &argonv1.NetworkInterface{}
	}
	return list
}

// CheckNetworks validates a machine's interfaces and converts their MAC addresses to canonical
// form.
func CheckNetworks(name string, list []*argonv1.NetworkInterface) error {
	if n := len(list); n > MaxNetworks {
		return resource.Invalidf("machine %s: too many networks: %d (limit %d)", name, n, MaxNetworks)
	}
	seen := map[string]bool{}
	for _, n := range list {
		if (n.GetNetworkId() == "" || n.GetNetworkId() == userMode) && len(n.GetAddresses()) > 0 {
			return resource.Invalidf("machine %s: address %s requires a network", name, n.GetAddresses()[0])
		}
		if err := checkNICSyntax(n); err != nil {
			return resource.Invalidf("machine %s: %w", name, err)
		}
		if n.GetMac() == "" {
			continue
		}
		mac, err := hypervisor.ParseMAC(n.GetMac())
		if err != nil {
			return resource.Invalidf("machine %s: %w", name, err)
		}
		if seen[mac] {
			return resource.Invalidf("machine %s: duplicate MAC address %s", name, mac)
		}
		n.Mac, seen[mac] = mac, true
	}
	return nil
}

// CheckMACsFree rejects MAC addresses that another machine has.
func CheckMACsFree(st *catalog.State, machine string, list []*argonv1.NetworkInterface) error {
	for _, n := range list {
		for user := range st.MachinesWithMAC(n.GetMac()) {
			if !st.Owns(user) || user.GetMeta().GetName() != machine {
				return errMACInUse(st, machine, user, n)
			}
		}
		if err := checkMACNotReserved(st, machine, n); err != nil {
			return err
		}
	}
	return nil
}

// checkMACNotReserved rejects a MAC address that the template of another app requests.
func checkMACNotReserved(st *catalog.State, workload string, nic *argonv1.NetworkInterface) error {
	if owner := otherApp(st, workload, st.AppsWithMAC(nic.GetMac())); owner != "" {
		return resource.Errorf(resource.ReasonInUse, "%s: %s has MAC address %s: choose another address",
			resource.Object{Kind: "machine", Name: workload}, owner, nic.GetMac())
	}
	return nil
}

// otherApp describes the first of the apps that is not the named workload, or returns "" if there is none.
func otherApp(st *catalog.State, workload string, list iter.Seq[*catalogv1.App]) string {
	for app := range list {
		if !st.Owns(app) || app.GetMeta().GetName() != workload {
			return resource.Describe(st, record.AppNoun(app), app)
		}
	}
	return ""
}

// ClearDuplicateMACs clears each MAC address in list that an existing machine already uses, and
// returns a warning for each. Duplicates arise, for example, when a machine is a copy of another.
func ClearDuplicateMACs(st *catalog.State, list []*argonv1.NetworkInterface) (warnings []string) {
	for _, n := range list {
		for user := range st.MachinesWithMAC(n.GetMac()) {
			warnings = append(warnings,
				fmt.Sprintf("%s has MAC address %s: the NIC gets a new one",
					resource.Describe(st, "machine", user), n.GetMac()))
			n.Mac = ""
			break
		}
	}
	return warnings
}

// JoinNetworks resolves the networks of a machine's interfaces to IDs, and allocates addresses
// where none were requested.
func JoinNetworks(st *catalog.State, m *catalogv1.Machine) error {
	nics := m.GetSpec().GetNetworks()
	for _, i := range nics {
		if i.NetworkId = NetworkID(st, i.GetNetworkId()); i.GetNetworkId() != "" && tenancy.Network(st, i.GetNetworkId()) == nil {
			return resource.NotFound("network", i.GetNetworkId())
		}
	}
	if err := checkNICs(st, resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, nics); err != nil {
		return err
	}
	for _, i := range nics {
		if i.GetNetworkId() == "" {
			continue
		}
		list, err := addresses(st, m, st.Networks.Get(i.GetNetworkId()), i.GetAddresses())
		if err != nil {
			return err
		}
		i.Addresses = list
	}
	return nil
}

// addressUsers returns the machines that have an address in a network, or list it as an allowed IP.
func addressUsers(st *catalog.State, n *catalogv1.Network, a netip.Addr) []*catalogv1.Machine {
	id := n.GetMeta().GetId()
	return slices.AppendSeq(workload.SharingAddress(st, id, a), st.MachinesWithAddress(id, a.String()))
}

// addresses returns one IP address for the machine in each subnet of a network. It uses the
// requested address if there is one, and otherwise picks a free address.
func addresses(st *catalog.State, m *catalogv1.Machine, n *catalogv1.Network, asked []string) (list []string, err error) {
	is, of := resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, n.GetMeta().GetName()
	owner := func(a netip.Addr) string {
		for _, other := range addressUsers(st, n, a) {
			if other.GetMeta().GetId() != m.GetMeta().GetId() {
				return resource.Describe(st, "machine", other)
			}
		}
		return otherApp(st, is.Name, st.AppsWithAddress(n.GetMeta().GetId(), a.String()))
	}
	if n.GetSpec().GetBridged() != nil && len(record.Subnets(n)) == 0 && len(asked) > 0 {
		return nil, resource.Invalidf("%s: network %s does not assign addresses: "+
			"the machine must use the external DHCP server or a static configuration", is, of)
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
			a, err = workload.FreeAddress(st, n, p, m)
			if errors.Is(err, ipam.ErrExhausted) {
				return nil, resource.Errorf(resource.ReasonTooMany, "%s: network %s: %w", is, of, err)
			}
		default:
			a = netip.MustParseAddr(rest[i])
			rest = slices.Delete(rest, i, i+1)
			if err := checkAddress(st, n, p, a); err != nil {
				return nil, resource.Invalidf("%s: network %s: %w", is, of, err)
			}
			if other := owner(a); other != "" {
				return nil, resource.Errorf(resource.ReasonInUse, "%s: %s has the address %s: choose another address", is, other, a)
			}
		}
		list = append(list, a.String())
	}
	if len(rest) > 0 {
		if _, err := netip.ParseAddr(rest[0]); err != nil {
			return nil, resource.Invalidf("%s: invalid IP address %.50q", is, rest[0])
		}
		var subnets []string
		for _, p := range record.Subnets(n) {
			subnets = append(subnets, p.String())
		}
		return nil, resource.Invalidf("%s: address %s is not in network %s, or is a second address in the same subnet (want one in %s)",
			is, rest[0], of, strings.Join(subnets, " and one in "))
	}
	return list, nil
}

// DefaultInterfaces returns the interfaces of a machine that specifies none. The first is in the
// default network, if that exists.
func DefaultInterfaces(st *catalog.State, n int) []*argonv1.NetworkInterface {
	list := BlankInterfaces(max(1, n))
	if usual := tenancy.Network(st, record.DefaultNetwork); usual != nil {
		list[0].NetworkId = usual.GetMeta().GetId()
	}
	return list
}

// userMode is the network name for an interface that is in no network and uses user-mode
// networking.
const userMode = "user"

// NetworkID resolves a network name or ID to an ID. An unknown value is returned unchanged.
func NetworkID(st *catalog.State, name string) string {
	if name == userMode {
		return ""
	}
	if n := tenancy.Network(st, name); n != nil {
		return n.GetMeta().GetId()
	}
	return name
}

// CheckTemplateNICs applies the rules for a machine's addresses to the instance template of an app,
// whose network IDs must be resolved. It converts the requested addresses to canonical form.
func CheckTemplateNICs(st *catalog.State, app *catalogv1.App) error {
	// The app's first instance may already have the requested addresses.
	instance := &catalogv1.Machine{Meta: &argonv1.Meta{Name: app.GetMeta().GetName()}}
	first := catalog.NamedIn(&st.Machines, st.Project(), appplan.Name(app, 1))
	if first.GetInstanceOf().GetAppId() == app.GetMeta().GetId() {
		instance.Meta.Id = first.GetMeta().GetId()
	}
	is, template := resource.Object{Kind: "app", Name: app.GetMeta().GetName()}, app.GetSpec().GetTemplate()
	if err := cmp.Or(checkNICs(st, is, template.GetNetworks()), checkClientIP(st, is, template)); err != nil {
		return err
	}
	for _, nic := range template.GetNetworks() {
		n := st.Networks.Get(nic.GetNetworkId())
		for user := range st.MachinesWithMAC(nic.GetMac()) {
			if user.GetMeta().GetId() != instance.GetMeta().GetId() {
				return errMACInUse(st, app.GetMeta().GetName(), user, nic)
			}
		}
		if err := checkMACNotReserved(st, is.Name, nic); err != nil {
			return err
		}
		if len(nic.GetAddresses()) == 0 {
			continue
		}
		if _, err := addresses(st, instance, n, nic.GetAddresses()); err != nil {
			return err
		}
		for i, text := range nic.GetAddresses() {
			nic.Addresses[i] = netip.MustParseAddr(text).String()
		}
	}
	return nil
}

func errMACInUse(st *catalog.State, machine string, user *catalogv1.Machine, nic *argonv1.NetworkInterface) error {
	return resource.Errorf(resource.ReasonInUse, "%s: %s has MAC address %s: choose another address",
		resource.Object{Kind: "machine", Name: machine}, resource.Describe(st, "machine", user), nic.GetMac())
}
