package containerdriver

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// standardHosts is the start of /etc/hosts in a Docker container.
const standardHosts = `127.0.0.1	localhost
::1	localhost ip6-localhost ip6-loopback
fe00::	ip6-localnet
ff00::	ip6-mcastprefix
ff02::1	ip6-allnodes
ff02::2	ip6-allrouters
`

// resolverFiles returns the container's /etc/hosts, /etc/resolv.conf and /etc/hostname.
func resolverFiles(s hypervisor.Spec) []container.File {
	dns := s.Container.Options.DNS
	dns.Hostname = cmp.Or(dns.Hostname, s.Name)
	primary := resolvingNetwork(s)
	resolver := resolvConf(dns, primary)
	if s.Container.Options.HostNetwork {
		primary.Host = netip.AddrFrom4([4]byte{127, 0, 0, 1})
		if len(dns.Servers) == 0 {
			own, _ := os.ReadFile("/etc/resolv.conf") // Without the file, the resolver is on localhost.
			resolver = string(own) + "\n" + resolver
		}
	}
	return []container.File{
		container.SystemFile("/etc/hosts", hostsFile(dns, s.Networks, primary.Host)),
		container.SystemFile("/etc/resolv.conf", resolver),
		container.SystemFile("/etc/hostname", dns.Hostname+"\n"),
	}
}

// resolvingNetwork returns the first network that has a resolver, or the zero value.
func resolvingNetwork(s hypervisor.Spec) (n hypervisor.Network) {
	if i := slices.IndexFunc(s.Networks, func(n hypervisor.Network) bool { return n.Resolver.IsValid() }); i >= 0 {
		n = s.Networks[i]
	}
	return n
}

func hostsFile(dns runopts.DNS, networks []hypervisor.Network, gateway netip.Addr) string {
	text := []byte(standardHosts)
	for _, h := range dns.Hosts {
		if h.Address == runopts.HostGateway {
			h.Address = gateway.String()
		}
		text = fmt.Appendf(text, "%s\t%s\n", h.Address, h.Name)
	}
	short, _, qualified := strings.Cut(dns.Hostname, ".")
	if len(networks) == 0 {
		text = fmt.Appendf(text, "127.0.1.1\t%s\n", dns.Hostname)
	}
	for _, n := range networks {
		full := dns.Hostname
		if dns.Domain != "" || !qualified {
			full += "." + cmp.Or(dns.Domain, n.Domain)
		}
		for _, a := range n.Addresses {
			if a.Addr().Is6() && n.Addresses[0].Addr().Is4() {
				continue // Clients would try IPv6 first, on which many images do not listen.
			}
			text = fmt.Appendf(text, "%s\t%s %s\n", a.Addr(), full, short)
		}
	}
	return string(text)
}

// resolvConf lists the network's resolver first. If the container has its own name servers, that
// resolver refuses names outside the network, and the client then asks the next server. The network's
// domain is not a search domain, because its names would hide the aliases in other networks.
func resolvConf(dns runopts.DNS, n hypervisor.Network) string {
	if n.Resolver.IsValid() {
		dns.Servers = append([]string{n.Resolver.String()}, dns.Servers...)
	}
	if len(dns.Search) > 0 && !slices.ContainsFunc(dns.Options, func(o string) bool { return strings.HasPrefix(o, "ndots:") }) {
		dns.Options = append([]string{"ndots:0"}, dns.Options...) // Try the name of a workload before the search domains.
	}
	var text strings.Builder
	for _, server := range dns.Servers {
		fmt.Fprintln(&text, "nameserver", server)
	}
	if len(dns.Search) > 0 {
		fmt.Fprintln(&text, "search", strings.Join(dns.Search, " "))
	}
	if len(dns.Options) > 0 {
		fmt.Fprintln(&text, "options", strings.Join(dns.Options, " "))
	}
	return text.String()
}
