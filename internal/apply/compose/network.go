package compose

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
)

// connectNetworks gives each service a NIC in each of its networks. Networks that no service uses
// are not created.
func (c *converter) connectNetworks() {
	for _, s := range c.services {
		switch s.NetworkMode {
		case "":
		case "bridge", "default":
			s.Networks = map[string]*types.ServiceNetworkConfig{"default": nil}
			s.warn(s.key("network_mode"), "%s is replaced by the project's default network", s.NetworkMode)
		case "none":
			c.connectPrivately(s.key("network_mode"), resourceName(s.app.GetMeta().GetName(), "none"), s)
		case "host":
			s.container.HostNetwork = true
			if len(s.template.GetPorts()) > 0 { // Docker discards them too.
				s.warn(s.key("ports"), "ignored, because the service listens on the addresses of its server")
			}
			s.template.Ports = nil
		default:
			s.fail(s.key("network_mode"),
				"%s is not supported, because an instance can move between servers: use networks and ports", s.NetworkMode)
		}
		for _, key := range c.networksInOrder(s) {
			s.template.Networks = append(s.template.Networks, c.nic(s, key))
		}
		if nics := s.template.GetNetworks(); len(nics) > 0 {
			nics[0].Mac = cmp.Or(nics[0].GetMac(), s.MacAddress)
		}
	}
}

// networksInOrder returns the keys of a service's networks. The first one gets the default route and
// the published ports, so internal networks come last.
func (c *converter) networksInOrder(s *service) []string {
	priority := func(key string) int {
		if c.project.Networks[key].Internal {
			return math.MinInt
		}
		return cmp.Or(s.Networks[key], &types.ServiceNetworkConfig{}).GatewayPriority
	}
	keys := s.NetworksByPriority()
	slices.SortStableFunc(keys, func(a, b string) int { return cmp.Compare(priority(b), priority(a)) })
	return keys
}

func (c *converter) nic(s *service, key string) *argonv1.NetworkInterface {
	config, ipv6 := cmp.Or(s.Networks[key], &types.ServiceNetworkConfig{}), c.project.Networks[key].EnableIPv6
	aliases := append([]string{s.ContainerName, s.Hostname}, config.Aliases...)
	if config.UseServiceNameAlias == nil || *config.UseServiceNameAlias {
		aliases = append(aliases, s.Name)
	}
	for _, other := range c.services {
		for _, link := range other.Links {
			if target, alias, _ := strings.Cut(link, ":"); target == s.Name {
				aliases = append(aliases, alias)
			}
		}
	}
	for i, alias := range aliases {
		aliases[i] = strings.ToLower(alias)
	}
	return &argonv1.NetworkInterface{
		NetworkId: c.addNetwork(key), Mac: config.MacAddress, Addresses: nonEmpty(config.Ipv4Address, config.Ipv6Address),
		Aliases: sortedSet(nonEmpty(aliases...)), DnsIpv6: ipv6 != nil && *ipv6,
	}
}

func nonEmpty(list ...string) []string {
	return slices.DeleteFunc(list, func(s string) bool { return s == "" })
}

// addNetwork adds the document of a Compose network, and returns the network's name in Argon.
func (c *converter) addNetwork(key string) string {
	n, origin := c.project.Networks[key], "networks."+key
	if n.External {
		c.add(origin, &argonv1.Network{Meta: &argonv1.Meta{Name: externalName(n.Name)}}, apply.Directives{External: true})
		return externalName(n.Name)
	}
	if n.Driver != "" && n.Driver != "bridge" && n.Driver != "overlay" {
		c.fail(origin+".driver", "%s is not supported: create a bridged network, and declare it as external", n.Driver)
	}
	if n.EnableIPv4 != nil && !*n.EnableIPv4 {
		c.warn(origin+".enable_ipv4", "ignored: list only an IPv6 subnet in ipam instead")
	}
	name, overlay := resourceName(cmp.Or(n.Name, c.project.Name+"_"+key)), &argonv1.Overlay{Isolated: n.Internal}
	for _, pool := range n.Ipam.Config {
		overlay.Subnets = append(overlay.Subnets, nonEmpty(pool.Subnet)...)
	}
	c.addOverlay(origin, name, overlay, n.Labels)
	return name
}

func (c *converter) addOverlay(origin, name string, overlay *argonv1.Overlay, labels types.Labels) {
	spec := &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: overlay}}
	meta := &argonv1.Meta{Name: name, Labels: c.labels(origin, labels)}
	c.add(origin, &argonv1.Network{Meta: meta, Spec: spec}, apply.Directives{})
}

// connectPrivately connects a service to a new network without outbound access.
func (c *converter) connectPrivately(origin, name string, s *service) {
	c.addOverlay(origin, name, &argonv1.Overlay{Isolated: true}, nil)
	if !s.isIn(name) {
		s.template.Networks = append(s.template.Networks, &argonv1.NetworkInterface{NetworkId: name})
	}
}

func (s *service) isIn(network string) bool {
	return slices.ContainsFunc(s.template.GetNetworks(), func(n *argonv1.NetworkInterface) bool { return n.GetNetworkId() == network })
}

// choosePort returns a port below Linux's ephemeral range. It is the same in every apply, so the service does not restart.
func (s *service) choosePort(p types.ServicePortConfig) uint64 {
	const first, end = 20000, 32768
	sum := crc32.ChecksumIEEE(fmt.Appendf(nil, "%s %d", s.app.GetMeta().GetName(), p.Target))
	return first + uint64(sum)%(end-first)
}

func (s *service) setPorts() {
	key := s.key("ports")
	for _, p := range s.Ports {
		first, _, isRange := strings.Cut(p.Published, "-")
		published, err := strconv.ParseUint(cmp.Or(first, "0"), 10, 16)
		switch {
		case err != nil:
			s.fail(key, "invalid published port %q", p.Published)
		case p.Protocol != "tcp" && p.Protocol != "udp":
			s.fail(key, "protocol %s is not supported (want tcp or udp)", p.Protocol)
		case published == 0:
			published = s.choosePort(p)
			s.warn(key, "port %d is published as %d: to choose the port, write PORT:%[1]d", p.Target, published)
		case isRange:
			s.warn(key, "only port %d of %s is published, and it is balanced across all instances", published, p.Published)
		}
		s.template.Ports = append(s.template.Ports, &argonv1.PublishedPort{
			ClusterPort: uint32(published), GuestPort: p.Target, Udp: p.Protocol == "udp", Address: p.HostIP,
			PreserveClientIp: p.Mode == "host",
		})
	}
}
