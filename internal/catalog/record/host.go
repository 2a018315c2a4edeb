package record

import (
	"fmt"
	"net/netip"
	"regexp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// HostAddresses returns all known addresses of a server's host, starting with its advertised
// address.
func HostAddresses(s *argonv1.Server) (list []netip.Addr) {
	if a, err := netip.ParseAddr(s.GetAddress()); err == nil {
		list = append(list, a.Unmap())
	}
	for _, text := range s.GetHostAddresses() {
		if p, err := netip.ParsePrefix(text); err == nil {
			list = append(list, p.Addr())
		}
	}
	return list
}

// firewallCommand matches the commands that package hostfw suggests. A confined server can report any
// text, and must not choose what an administrator pastes into a shell.
var firewallCommand = regexp.MustCompile(`^(firewall-cmd --reload` +
	`|sysctl( net\.bridge\.bridge-nf-call-ip6?tables=0){2}` +
	`|nft 'insert rule (ip|ip6|inet)( [\w./-]{1,64}){2}` +
	`( [io]ifname "[\w.*-]{1,16}"| udp dport \d{4}-\d{4}){1,2} accept')$`)

// DescribeFirewallConflict returns a one-line description of a conflict that a server has reported.
func DescribeFirewallConflict(s *argonv1.Server, c *argonv1.HostFirewallConflict) string {
	traffic := "the traffic of workloads"
	switch c.GetTraffic() {
	case argonv1.HostTraffic_HOST_TRAFFIC_BRIDGED:
		traffic = "traffic between workloads"
	case argonv1.HostTraffic_HOST_TRAFFIC_GATEWAY:
		traffic = "DHCP or DNS requests"
	case argonv1.HostTraffic_HOST_TRAFFIC_TUNNEL:
		traffic = "overlay traffic from other servers"
	case argonv1.HostTraffic_HOST_TRAFFIC_ROUTED:
		traffic = "traffic between workloads and external hosts"
	}
	remedy := "allow that traffic"
	if firewallCommand.MatchString(c.GetCommand()) {
		remedy = "run `" + c.GetCommand() + "`"
	}
	return fmt.Sprintf("the host firewall of server %s drops %s in chain %.100q: on that server, %s",
		s.GetMeta().GetName(), traffic, c.GetChain(), remedy)
}
