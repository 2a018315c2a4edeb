package hostfw

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// probe is a packet that a network needs the host's firewall to accept. It is never sent.
type probe struct {
	traffic argonv1.HostTraffic
	// allow is the nft(8) condition of a rule that would accept the packet.
	allow string
	// in and out are the names of the devices. out is empty for a packet to this host.
	in, out     string
	from, to    netip.Addr
	protocol    byte
	port        uint16
	established bool
}

// findConflicts evaluates the networks' probes in the base chains of other firewalls.
func findConflicts(chains []*nftables.Chain, networks []layout.Network) (list []*argonv1.HostFirewallConflict, err error) {
	if len(chains) == 0 {
		return nil, nil
	}
	rules := newRuleset()
	for _, n := range networks {
		for _, p := range probes(n) {
			for _, chain := range chains {
				if p.traverses(chain) && rules.drops(chain, p) {
					list = addConflict(list, newConflict(chain, p), n.ID)
				}
			}
		}
	}
	if rules.err != nil {
		return nil, fmt.Errorf("read the host's nftables rules: %w", rules.err)
	}
	return list, nil
}

// addConflict records that a conflict affects a network.
func addConflict(list []*argonv1.HostFirewallConflict, c *argonv1.HostFirewallConflict, networkID string) []*argonv1.HostFirewallConflict {
	i := slices.IndexFunc(list, func(o *argonv1.HostFirewallConflict) bool {
		return o.GetTraffic() == c.GetTraffic() && o.GetCommand() == c.GetCommand()
	})
	if i < 0 {
		i, list = len(list), append(list, c)
	}
	list[i].NetworkIds = slices.Compact(append(list[i].NetworkIds, networkID))
	return list
}

func newConflict(chain *nftables.Chain, p probe) *argonv1.HostFirewallConflict {
	c := &argonv1.HostFirewallConflict{
		Traffic: p.traffic, Chain: familyName(chain.Table.Family) + " " + chain.Table.Name + " " + chain.Name,
	}
	switch {
	case chain.Table.Name != firewalldTable:
		c.Command = fmt.Sprintf("nft 'insert rule %s %s accept'", c.GetChain(), p.allow)
	case p.in == p.out && !layout.IsOwnDevice(p.in): // Argon's zone does not cover the host's bridges.
		c.Command = "sysctl net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0"
	default:
		c.Command = "firewall-cmd --reload"
	}
	return c
}

func familyName(f nftables.TableFamily) string {
	switch f {
	case nftables.TableFamilyIPv4:
		return "ip"
	case nftables.TableFamilyIPv6:
		return "ip6"
	}
	return "inet"
}

func (p probe) family() nftables.TableFamily {
	if p.to.Is4() {
		return nftables.TableFamilyIPv4
	}
	return nftables.TableFamilyIPv6
}

// traverses reports whether the packet passes through a chain's hook.
func (p probe) traverses(c *nftables.Chain) bool {
	hook := nftables.ChainHookForward
	if p.out == "" {
		hook = nftables.ChainHookInput
	}
	if p.traffic == argonv1.HostTraffic_HOST_TRAFFIC_BRIDGED && !filtersBridges(familyName(p.family())+"tables") {
		return false
	}
	return c.Hooknum != nil && *c.Hooknum == *hook && (c.Table.Family == nftables.TableFamilyINet || c.Table.Family == p.family())
}

const dnsPort, dhcpPort, httpsPort = 53, 67, 443

// probes returns sample packets for a network's first subnet.
func probes(n layout.Network) []probe {
	gateway := netip.MustParseAddr("198.51.100.1") // The subnet of a bridged network may be unknown.
	if len(n.Subnets) > 0 {
		gateway = ipam.Gateway(n.Subnets[0])
	}
	guest, fromBridges := gateway.Next(), fmt.Sprintf(`iifname "%s*"`, bridges)
	bridged := probe{
		traffic: argonv1.HostTraffic_HOST_TRAFFIC_BRIDGED, allow: fromBridges,
		in: n.Switch(), out: n.Switch(), from: guest, to: guest.Next(), protocol: unix.IPPROTO_TCP, port: httpsPort,
	}
	if n.LAN != "" {
		bridged.allow = fmt.Sprintf("iifname %[1]q oifname %[1]q", n.Switch())
		return []probe{bridged}
	}
	dns := probe{
		traffic: argonv1.HostTraffic_HOST_TRAFFIC_GATEWAY, allow: fromBridges,
		in: n.Bridge(), from: guest, to: gateway, protocol: unix.IPPROTO_UDP, port: dnsPort,
	}
	list := append(tunnelProbes(n), bridged, dns)
	if gateway.Is4() {
		dhcp := dns
		dhcp.from, dhcp.to, dhcp.port = netip.IPv4Unspecified(), netip.MustParseAddr("255.255.255.255"), dhcpPort
		list = append(list, dhcp)
	}
	if !n.Isolated {
		list = append(list, routedProbes(n, guest)...)
	}
	return list
}

// routedProbes returns a guest's packet to an external host, and the reply.
func routedProbes(n layout.Network, guest netip.Addr) []probe {
	external := netip.MustParseAddr("203.0.113.1")
	if guest.Is6() {
		external = netip.MustParseAddr("2001:db8::1")
	}
	request := probe{
		traffic: argonv1.HostTraffic_HOST_TRAFFIC_ROUTED, allow: fmt.Sprintf(`iifname "%s*"`, bridges),
		in: n.Bridge(), out: deviceTo(external), from: guest, to: external, protocol: unix.IPPROTO_TCP, port: httpsPort,
	}
	reply := probe{
		traffic: request.traffic, allow: fmt.Sprintf(`oifname "%s*"`, bridges), established: true,
		in: request.out, out: request.in, from: external, to: guest, protocol: unix.IPPROTO_TCP, port: ephemeralPort,
	}
	return []probe{request, reply}
}

// tunnelProbes returns the packets in which another server sends the network's traffic.
func tunnelProbes(n layout.Network) []probe {
	if len(n.Servers) == 0 || n.Servers[0].BitLen() != n.Underlay.Local.BitLen() {
		return nil
	}
	outer := probe{
		traffic: argonv1.HostTraffic_HOST_TRAFFIC_TUNNEL, allow: fmt.Sprintf("udp dport %d-%d", layout.Port, layout.InnerPort),
		in: deviceTo(n.Servers[0]), from: n.Servers[0], to: n.Underlay.Local, protocol: unix.IPPROTO_UDP, port: layout.Port,
	}
	if !n.Encrypted {
		return []probe{outer}
	}
	outer.port = layout.WireGuardPort
	inner := outer
	inner.in, inner.from, inner.to, inner.port = wireGuards, record.TunnelPrefix.Addr(), record.TunnelPrefix.Addr(), layout.InnerPort
	return []probe{outer, inner}
}

// deviceTo returns the device through which the host reaches an address, or a placeholder.
func deviceTo(a netip.Addr) string {
	_, device, _ := fabric.Route(a)
	return cmp.Or(device, "unknown")
}
