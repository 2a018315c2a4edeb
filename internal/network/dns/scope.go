package dns

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// scope holds the overlay networks whose names a client may resolve, in order of precedence.
type scope []layout.Network

// scopeOf returns the network in which a query arrived, followed by the client's other overlays. A
// stub resolver accepts NXDOMAIN from its first server, so that server must know all of them.
func scopeOf(n layout.Network, all []layout.Network, client netip.Addr) scope {
	in, local := scope{n}, n.LocalMembers()
	i := slices.IndexFunc(local, func(m layout.Member) bool { return slices.Contains(m.Addresses, client) })
	if i < 0 {
		return in
	}
	isClient := func(m layout.Member) bool { return m.MachineID == local[i].MachineID }
	for _, other := range all {
		if other.ID != n.ID && other.LAN == "" && slices.ContainsFunc(other.LocalMembers(), isClient) {
			in = append(in, other)
		}
	}
	return in
}

// isolated reports whether none of the networks has outbound access.
func (in scope) isolated() bool {
	return !slices.ContainsFunc(in, func(n layout.Network) bool { return !n.Isolated })
}

// lookUp returns the DNS records for a fully qualified name in lower case. known reports whether this
// server is authoritative for the name. If it is and records is nil, the name does not exist.
func (in scope) lookUp(name string) (records []dns.RR, known bool) {
	if a, ok := parseReverseName(name); ok {
		return in.lookUpAddress(a)
	}
	for _, n := range in {
		if name == zone(n) || name == dhcp.Domain+"." {
			return []dns.RR{}, true // These names exist but have no records (empty non-terminals).
		}
		// An alias never hides a workload's full name, which is also the name in its certificate.
		if host, ok := strings.CutSuffix(name, "."+zone(n)); ok {
			records, _ = scope{n}.find(host, hasName, hasAlias)
			return records, true
		}
	}
	records, known = in.find(strings.TrimSuffix(name, "."), hasAlias, hasName)
	return records, known || dns.CountLabel(name) == 1 || dns.IsSubDomain(dhcp.Domain+".", name)
}

// find tries each matcher in each network, and returns the addresses from the first match. A name that
// several workloads can share resolves only to those that are assigned to a server and not withdrawn.
func (in scope) find(host string, matchers ...func(layout.Member, string) bool) (records []dns.RR, found bool) {
	for _, matches := range matchers {
		for _, n := range in {
			for m := range n.All() {
				if !matches(m, host) {
					continue
				}
				found = true
				if m.Machine == host || (m.Local || m.Endpoint.IsValid()) && !m.Withdrawn {
					records = append(records, addressRecords(m)...)
				}
			}
			if found {
				return records, true
			}
		}
	}
	return nil, false
}

func hasName(m layout.Member, host string) bool {
	return m.Machine == host || m.App == host && host != ""
}

func hasAlias(m layout.Member, host string) bool {
	return slices.ContainsFunc(m.Aliases, func(alias string) bool { return strings.EqualFold(alias, host) })
}

func addressRecords(m layout.Member) (records []dns.RR) {
	for _, a := range m.Addresses {
		switch {
		case a.Is4():
			records = append(records, &dns.A{Hdr: dns.RR_Header{Rrtype: dns.TypeA}, A: a.AsSlice()})
		case !m.HideIPv6 || !slices.ContainsFunc(m.Addresses, netip.Addr.Is4):
			records = append(records, &dns.AAAA{Hdr: dns.RR_Header{Rrtype: dns.TypeAAAA}, AAAA: a.AsSlice()})
		}
	}
	return records
}

// lookUpAddress is like lookUp, for a reverse query.
func (in scope) lookUpAddress(a netip.Addr) (records []dns.RR, known bool) {
	for _, n := range in {
		for m := range n.All() {
			if slices.Contains(m.Addresses, a) {
				records = append(records, &dns.PTR{Hdr: dns.RR_Header{Rrtype: dns.TypePTR}, Ptr: m.Machine + "." + zone(n)})
			}
		}
		known = known || slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	return records, known
}

func zone(n layout.Network) string { return n.Name + "." + dhcp.Domain + "." }
