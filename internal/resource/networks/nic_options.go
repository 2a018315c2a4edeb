package networks

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/resource"
)

// The limits on a NIC's options.
const (
	maxAliases    = 32
	maxAllowed    = 16 // applies to IPs and to MAC addresses
	maxTrunkVLAN  = 4094
	maxAliasBytes = 253
)

// aliasPattern matches a host name. Like Docker, it allows underscores.
var aliasPattern = regexp.MustCompile(`^\w[\w-]{0,62}(\.\w[\w-]{0,62})*$`)

// checkNICSyntax validates the options of a NIC as far as they do not depend on the catalog.
func checkNICSyntax(nic *argonv1.NetworkInterface) error {
	switch ips, macs := len(nic.GetAllowedIps()), len(nic.GetAllowedMacs()); {
	case len(nic.GetAliases()) > maxAliases:
		return fmt.Errorf("too many aliases: %d (limit %d)", len(nic.GetAliases()), maxAliases)
	case max(ips, macs) > maxAllowed:
		return fmt.Errorf("too many allowed addresses: %d (limit %d)", max(ips, macs), maxAllowed)
	case nic.GetNoAntiSpoofing() && ips+macs > 0:
		return errors.New("allowed addresses have no effect without anti-spoofing")
	}
	for _, alias := range nic.GetAliases() {
		if err := checkAlias(alias); err != nil {
			return err
		}
	}
	for _, text := range nic.GetAllowedIps() {
		if _, ok := record.ParseAllowedIP(text); !ok {
			return fmt.Errorf("invalid allowed IP %.50q (want an address such as 10.0.0.9, or a subnet such as 10.1.0.0/24)", text)
		}
	}
	for _, text := range nic.GetAllowedMacs() {
		if _, err := hypervisor.ParseMAC(text); err != nil {
			return err
		}
	}
	for i, id := range nic.GetTrunkVlans() {
		if id < 1 || id > maxTrunkVLAN || slices.Contains(nic.GetTrunkVlans()[:i], id) {
			return fmt.Errorf("invalid trunk VLAN %d (want 1-%d, each at most once)", id, maxTrunkVLAN)
		}
	}
	return nil
}

func checkAlias(alias string) error {
	if _, err := netip.ParseAddr(alias); err == nil || len(alias) > maxAliasBytes || !aliasPattern.MatchString(alias) {
		return fmt.Errorf("invalid alias %.80q (want a DNS name of letters, digits, hyphens, underscores and dots)", alias)
	}
	for _, domain := range []string{dhcp.Domain, "in-addr.arpa", "ip6.arpa"} {
		if strings.HasSuffix("."+strings.ToLower(alias), "."+domain) {
			return fmt.Errorf("invalid alias %q: the domain %s is reserved", alias, domain)
		}
	}
	return nil
}

// checkNICs validates the NICs of a machine or an app against their networks, whose IDs must be resolved.
func checkNICs(st *catalog.State, is resource.Object, nics []*argonv1.NetworkInterface) error {
	seen := map[*catalogv1.Network]bool{}
	for _, nic := range nics {
		n := st.Networks.Get(nic.GetNetworkId())
		if n != nil && seen[n] {
			return resource.Invalidf("%s would be in network %s twice", is, n.GetMeta().GetName())
		}
		seen[n] = true
		if nic.GetDnsIpv6() && is.Kind == "machine" {
			return resource.Invalidf("%s: dns-ipv6 applies only to apps: DNS always returns a machine's IPv6 address", is)
		}
		if err := cmp.Or(checkOptionsApply(n, nic), checkAllowedAddresses(st, n, nic)); err != nil {
			return resource.Invalidf("%s: network %s: %w", is, cmp.Or(n.GetMeta().GetName(), userMode), err)
		}
	}
	return nil
}

// checkOptionsApply rejects the options that would have no effect in a network. n is nil for user-mode
// networking.
func checkOptionsApply(n *catalogv1.Network, nic *argonv1.NetworkInterface) error {
	switch lan := n.GetSpec().GetBridged(); {
	case n.GetSpec().GetOverlay() == nil && (len(nic.GetAliases()) > 0 || nic.GetDnsIpv6()):
		return errors.New("aliases and dns-ipv6 require an overlay network, in which Argon serves DNS")
	case n == nil && record.HasExtraAddresses(nic):
		return errors.New("anti-spoofing options require an overlay or bridged network")
	case len(nic.GetTrunkVlans()) > 0 && (lan == nil || lan.GetVlan() != 0):
		return errors.New("a VLAN trunk requires a bridged network without a VLAN ID")
	case len(nic.GetAllowedIps()) > 0 && len(record.Subnets(n)) == 0:
		return errors.New("every IP address is already allowed, because the network does not assign addresses")
	}
	return nil
}

// checkAllowedAddresses rejects an allowed address that already belongs to a machine or the gateway.
func checkAllowedAddresses(st *catalog.State, n *catalogv1.Network, nic *argonv1.NetworkInterface) error {
	for _, text := range nic.GetAllowedMacs() {
		mac, _ := hypervisor.ParseMAC(text) // validated by checkNICSyntax
		if owner := otherApp(st, "", st.AppsWithMAC(mac)); owner != "" {
			return fmt.Errorf("allowed MAC address %s belongs to %s", mac, owner)
		}
		for owner := range st.MachinesWithMAC(mac) {
			return fmt.Errorf("allowed MAC address %s belongs to %s", mac, resource.Describe(st, record.Noun(owner), owner))
		}
	}
	for _, allowed := range record.AllowedIPs(nic) {
		for _, subnet := range record.Subnets(n) {
			if !allowed.IsSingleIP() || !subnet.Overlaps(allowed) {
				continue
			}
			if slices.Contains(nic.GetAddresses(), allowed.Addr().String()) {
				return fmt.Errorf("allowed IP %s is the NIC's own address", allowed.Addr())
			}
			for owner := range st.MachinesWithAddress(n.GetMeta().GetId(), allowed.Addr().String()) {
				return fmt.Errorf("allowed IP %s belongs to %s", allowed.Addr(), resource.Describe(st, record.Noun(owner), owner))
			}
			requesting := st.AppsWithAddress(n.GetMeta().GetId(), allowed.Addr().String())
			if owner := otherApp(st, "", requesting); owner != "" {
				return fmt.Errorf("allowed IP %s belongs to %s", allowed.Addr(), owner)
			}
			// The gateway of a bridged network may be the virtual IP of two router guests.
			err := checkAddress(st, n, subnet, allowed.Addr())
			if err != nil && allowed.Addr().String() != n.GetSpec().GetBridged().GetGateway() {
				return fmt.Errorf("allowed IP: %w", err)
			}
		}
	}
	return nil
}

// checkClientIP rejects a port that preserves client addresses if replies could bypass the gateway.
func checkClientIP(st *catalog.State, is resource.Object, spec *argonv1.MachineSpec) error {
	if !slices.ContainsFunc(spec.GetPorts(), (*argonv1.PublishedPort).GetPreserveClientIp) {
		return nil
	}
	overlay := func(nic *argonv1.NetworkInterface) *argonv1.Overlay {
		return st.Networks.Get(nic.GetNetworkId()).GetSpec().GetOverlay()
	}
	switch nics := spec.GetNetworks(); {
	case len(nics) == 0 || slices.ContainsFunc(nics, func(nic *argonv1.NetworkInterface) bool { return overlay(nic) == nil }):
		return resource.Invalidf("%s: a port can preserve the client's IP address only if all NICs are in overlay networks", is)
	case overlay(nics[0]).GetIsolated():
		return resource.Invalidf("%s: a port cannot preserve the client's IP address if the first NIC is in an isolated network", is)
	}
	return nil
}

// JoinsNetwork reports whether next has a NIC in a network, or in user mode, where current has none.
func JoinsNetwork(current, next *argonv1.MachineSpec) bool {
	return slices.ContainsFunc(next.GetNetworks(), func(nic *argonv1.NetworkInterface) bool {
		return !record.HasNIC(current, nic.GetNetworkId())
	})
}

// KeepAntiSpoofing gives each saved NIC the anti-spoofing exceptions and the VLANs that the NIC has now. A NIC
// that was removed since gets none. KeepAntiSpoofing reports whether it has changed a NIC.
func KeepAntiSpoofing(saved, current []*argonv1.NetworkInterface) (changed bool) {
	current = slices.Clone(current)
	for _, nic := range saved {
		// The NICs in an app's template have no MAC addresses, and are matched in order.
		i := slices.IndexFunc(current, func(n *argonv1.NetworkInterface) bool {
			return n.GetNetworkId() == nic.GetNetworkId() && n.GetMac() == nic.GetMac()
		})
		var now *argonv1.NetworkInterface
		if i >= 0 {
			now = current[i]
			current = slices.Delete(current, i, i+1)
		}
		before := proto.CloneOf(nic)
		nic.AllowedIps, nic.AllowedMacs = now.GetAllowedIps(), now.GetAllowedMacs()
		nic.NoAntiSpoofing, nic.TrunkVlans = now.GetNoAntiSpoofing(), now.GetTrunkVlans()
		changed = changed || !proto.Equal(before, nic)
	}
	return changed
}
