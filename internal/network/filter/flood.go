package filter

import (
	"errors"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// Every host on a network has to process ARP requests and neighbour solicitations. These are the
// rate and burst allowed per machine, in packets.
const (
	arpPerSecond = 200
	arpBurst     = 400
)

// These constants limit the rate of DNS queries, DHCP requests and router solicitations from each
// workload's NIC, in packets. The daemon answers these requests. Without the limits, a flood would
// fill the sockets that all workloads share, and would consume the daemon's CPU time.
const (
	dnsPerSecond, dnsBurst   = 1000, 2000
	dhcpPerSecond, dhcpBurst = 20, 50
)

// floodRules returns rules that rate-limit three kinds of traffic from a workload: ARP and
// neighbour discovery (RFC 4861), DHCP requests and router solicitations, and DNS queries to the
// gateway. The last argument is a condition that matches NICs on bridged networks where Argon does
// not assign addresses. DHCP is not limited on those NICs, because the workload may be that
// network's DHCP server or relay.
func floodRules(c *nftables.Conn, t *nftables.Table, networks []layout.Network, unmanaged exprs) ([]exprs, error) {
	tooManyARP, errARP := overRate(c, t, "asked", arpPerSecond, arpBurst)
	tooManyDHCP, errDHCP := overRate(c, t, "dhcp_rate", dhcpPerSecond, dhcpBurst)
	tooManyDNS, errDNS := overRate(c, t, "dns_rate", dnsPerSecond, dnsBurst)
	if err := errors.Join(errARP, errDHCP, errDNS); err != nil {
		return nil, err
	}
	dns := addChain(c, t, "dns_limit")
	for _, n := range networks {
		for _, p := range n.Subnets {
			if n.LAN == "" {
				dns.add(join(destination(ipam.Gateway(p)), tooManyDNS, drop))
			}
		}
	}
	limitDNS := jump(dns.chain.Name)
	return []exprs{
		join(etherType(unix.ETH_P_ARP), tooManyARP, drop),
		join(protocol(icmp6), icmpType(neighbourSolicitation), tooManyARP, drop),
		join(protocol(icmp6), icmpType(routerSolicitation), tooManyDHCP, drop),
		join(protocol(udp), port(53), limitDNS),
		join(protocol(tcp), port(53), limitDNS),
		join(protocol(udp), port(67), not(unmanaged), tooManyDHCP, drop),
		join(protocol(udp), port(547), not(unmanaged), tooManyDHCP, drop),
	}, nil
}

// overRate adds an nftables set that holds a token bucket for each device. It returns a condition
// that matches a packet if the packet's device exceeds the rate.
func overRate(c *nftables.Conn, t *nftables.Table, name string, perSecond uint64, burst uint32) (exprs, error) {
	buckets := &nftables.Set{
		Table: t, Name: name, Dynamic: true, HasTimeout: true, Timeout: time.Minute, KeyType: nftables.TypeIFName,
	}
	if err := addSet(c, buckets, nil); err != nil {
		return nil, err
	}
	return exprs{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1},
		&expr.Dynset{
			SrcRegKey: 1, SetName: buckets.Name, SetID: buckets.ID, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: time.Minute,
			Exprs: []expr.Any{&expr.Limit{Type: expr.LimitTypePkts, Rate: perSecond, Unit: expr.LimitTimeSecond, Burst: burst, Over: true}},
		},
	}, nil
}
