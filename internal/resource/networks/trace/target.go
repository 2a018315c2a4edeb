package trace

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/dhcp"
)

// Target is the destination of a traced packet.
type Target struct {
	// Machine is the named machine, or nil if an IP address or external hostname was given.
	Machine *catalogv1.Machine
	// Address is the destination IP address, if known. It is the zero value for an external
	// hostname.
	Address netip.Addr
	text    string
}

func (t Target) String() string { return t.text }

// FindFrom is like Find, but first looks for an alias in the sender's networks, as DNS does.
func FindFrom(st *catalog.State, from *catalogv1.Machine, text string) (t Target, ok bool) {
	isText := func(alias string) bool { return strings.EqualFold(alias, text) }
	for _, own := range from.GetSpec().GetNetworks() {
		for m := range st.MachinesIn(own.GetNetworkId()) {
			if !record.Running(t.Machine) && slices.ContainsFunc(m.GetSpec().GetNetworks(), func(nic *argonv1.NetworkInterface) bool {
				return nic.GetNetworkId() == own.GetNetworkId() && slices.ContainsFunc(nic.GetAliases(), isText)
			}) {
				t = Target{Machine: m, text: text}
			}
		}
		if t.Machine != nil {
			return t, true
		}
	}
	return Find(st, text)
}

// Find resolves a machine name such as web or web.shop.argon, an IP address, or an external
// hostname. ok is false if the named machine does not exist.
func Find(st *catalog.State, text string) (t Target, ok bool) {
	if a, err := netip.ParseAddr(text); err == nil {
		a = a.Unmap().WithZone("")
		return Target{Address: a, text: a.String()}, true
	}
	name := strings.ToLower(strings.TrimSuffix(text, "."))
	machine, network, long := strings.Cut(strings.TrimSuffix(name, "."+dhcp.Domain), ".")
	if long && !strings.HasSuffix(name, "."+dhcp.Domain) {
		return Target{text: name}, true
	}
	m := Workload(st, machine)
	if m == nil || !long {
		return Target{Machine: m, text: machine}, m != nil
	}
	for _, i := range m.GetSpec().GetNetworks() {
		if st.Networks.Get(i.GetNetworkId()).GetMeta().GetName() != network {
			continue
		}
		t = Target{Machine: m, text: name}
		if list := i.GetAddresses(); len(list) > 0 {
			t.Address, _ = netip.ParseAddr(list[0])
		}
		return t, true
	}
	return Target{}, false
}

// Workload returns the machine or instance with the given name, or nil if there is none. For an
// app's name it returns the running instance with the lowest number, or else the first instance.
func Workload(st *catalog.State, name string) *catalogv1.Machine {
	m, app := catalog.Named(&st.Machines, name), catalog.Named(&st.Apps, name)
	if m != nil || app == nil {
		return m
	}
	instances := slices.SortedFunc(st.InstancesOf(app.GetMeta().GetId()), func(a, b *catalogv1.Machine) int {
		return cmp.Compare(a.GetInstanceOf().GetNumber(), b.GetInstanceOf().GetNumber())
	})
	if len(instances) == 0 {
		return nil
	}
	return instances[max(slices.IndexFunc(instances, record.Running), 0)]
}
