package filter

import (
	"errors"
	"maps"
	"net"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file defines the nftables table of a Fence.

// fenceTable is the name of the table. It uses the bridge family, which sees both ARP and IP.
const fenceTable = "argon_fence"

// deadlines maps the keys of set elements to the times at which the elements expire.
type deadlines map[string]time.Duration

// exemptions holds the permits in the kernel's terms: by device name and by IP address.
type exemptions struct{ links, floatingIPs deadlines }

func exemptionsOf(networks []layout.Network, byMachineID map[string]Permit) exemptions {
	e := exemptions{deadlines{}, deadlines{}}
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			if until := byMachineID[m.MachineID].Link; until > 0 {
				name := make([]byte, unix.IFNAMSIZ)
				copy(name, m.Tap)
				e.links[string(name)] = until
			}
		}
		for _, a := range n.FloatingIPs {
			if until := byMachineID[a.Machine].FloatingIPs; until > 0 {
				e.floatingIPs[string(a.IP.AsSlice())] = until
			}
		}
	}
	return e
}

func (e exemptions) equal(other exemptions) bool {
	return maps.Equal(e.links, other.links) && maps.Equal(e.floatingIPs, other.floatingIPs)
}

// minTimeout is the shortest timeout of an element. Some kernels round a timeout of less than one
// clock tick down to zero, which means that the element never expires.
const minTimeout = 10 * time.Millisecond

// elements returns the set elements for the unexpired keys of the given size.
func (d deadlines) elements(keySize uint32, now time.Duration) (list []nftables.SetElement) {
	for key, until := range d {
		switch {
		case len(key) != int(keySize):
		case until >= boottime.Forever:
			list = append(list, nftables.SetElement{Key: []byte(key)})
		case until-now >= minTimeout:
			list = append(list, nftables.SetElement{Key: []byte(key), Timeout: until - now})
		}
	}
	return list
}

// leaseKey is the only element of the lease set.
const leaseKey = "\x00\x00\x00\x00"

// fenceSets holds the table and its sets whose elements expire.
type fenceSets struct {
	table                *nftables.Table
	lease, links, v4, v6 *nftables.Set
}

// newFenceSets returns the sets of a server. The name of the lease set identifies the server,
// because servers that share a host must not renew each other's leases.
func newFenceSets(serverID string) fenceSets {
	t := &nftables.Table{Family: nftables.TableFamilyBridge, Name: fenceTable}
	set := func(name string, key nftables.SetDatatype) *nftables.Set {
		return &nftables.Set{Table: t, Name: name, KeyType: key, HasTimeout: true}
	}
	links := set("permitted_links", nftables.TypeIFName)
	links.KeyByteOrder = binaryutil.NativeEndian // nft(8) needs this to print the names
	return fenceSets{
		table: t, lease: set("lease_"+serverID, nftables.TypeMark), links: links,
		v4: set("permitted_addresses", ipv4.address), v6: set("permitted_addresses6", ipv6.address),
	}
}

func (s fenceSets) setLease(c *nftables.Conn, until, now time.Duration) error {
	return replaceElements(c, s.lease, deadlines{leaseKey: until}, now)
}

func (s fenceSets) setExemptions(c *nftables.Conn, e exemptions, now time.Duration) error {
	return errors.Join(replaceElements(c, s.links, e.links, now), replaceElements(c, s.v4, e.floatingIPs, now),
		replaceElements(c, s.v6, e.floatingIPs, now))
}

// replaceElements replaces all elements of a set. Not all kernels update the timeout of an existing
// element.
func replaceElements(c *nftables.Conn, set *nftables.Set, d deadlines, now time.Duration) error {
	c.FlushSet(set)
	return addElements(c, set, d.elements(set.KeyType.Bytes, now))
}

// read returns the deadlines in the kernel. The caller reads now first, so a delay can only make
// the deadlines earlier.
func (s fenceSets) read(c *nftables.Conn, now time.Duration) (lease time.Duration, e exemptions, err error) {
	leases, e := deadlines{}, exemptions{deadlines{}, deadlines{}}
	for set, d := range map[*nftables.Set]deadlines{s.lease: leases, s.links: e.links, s.v4: e.floatingIPs, s.v6: e.floatingIPs} {
		list, err := c.GetSetElements(set)
		if err != nil {
			return 0, exemptions{}, err
		}
		for _, element := range list {
			if d[string(element.Key)] = now + element.Expires; element.Timeout == 0 {
				d[string(element.Key)] = boottime.Forever
			}
		}
	}
	return leases[leaseKey], e, nil
}

// addRules adds the table with its rules and with empty permit and lease sets. The rules drop
// frames and never reject them, so that TCP connections survive until the lease is back.
func (s fenceSets) addRules(c *nftables.Conn, list []layout.FloatingIP) error {
	c.AddTable(s.table)
	for _, set := range []*nftables.Set{s.lease, s.links, s.v4, s.v6} {
		if err := addSet(c, set, nil); err != nil {
			return err
		}
	}
	s.addLinkRules(c)
	if len(list) == 0 {
		return nil
	}
	return s.addFloatingIPRules(c, list)
}

// chain adds a chain that runs before Argon's other chains, so that connection tracking does not
// see the frames of a fenced guest.
func (s fenceSets) chain(c *nftables.Conn, name string, hook *nftables.ChainHook) rules {
	return filterChain(c, s.table, name, hook, nftables.ChainPriorityRef(-400))
}

// leaseExpired matches every frame once the lease has expired.
func (s fenceSets) leaseExpired() exprs {
	return exprs{
		&expr.Immediate{Register: 1, Data: []byte(leaseKey)},
		&expr.Lookup{SourceRegister: 1, SetName: s.lease.Name, SetID: s.lease.ID, Invert: true},
	}
}

// addLinkRules drops all frames from and to guests that have neither the lease nor a permit. The
// kernel of a frozen container would otherwise still answer ARP, ping and TCP. While the lease is
// valid, a guest's frame costs one comparison and one set lookup in each direction.
func (s fenceSets) addLinkRules(c *nftables.Conn) {
	unpermitted := func(device expr.MetaKey) exprs {
		return exprs{
			&expr.Meta{Key: device, Register: 1},
			&expr.Lookup{SourceRegister: 1, SetName: s.links.Name, SetID: s.links.ID, Invert: true},
		}
	}
	s.chain(c, "from_guests", nftables.ChainHookPrerouting).add(join(from(taps), s.leaseExpired(), unpermitted(expr.MetaKeyIIFNAME), drop))
	s.chain(c, "to_guests", nftables.ChainHookPostrouting).add(join(to(taps), s.leaseExpired(), unpermitted(expr.MetaKeyOIFNAME), drop))
}

// addFloatingIPRules drops traffic to floating IPs that have neither the lease nor a permit, and
// any outgoing packet that claims such an address. Another server may have taken them over.
func (s fenceSets) addFloatingIPRules(c *nftables.Conn, list []layout.FloatingIP) error {
	ours4, err4 := setOf(c, s.table, ipv4, "addresses", list, externalIP)
	ours6, err6 := setOf(c, s.table, ipv6, "addresses6", list, externalIP)
	if err := errors.Join(err4, err6); err != nil {
		return err
	}
	drop4 := func(at uint32) exprs {
		return join(addressInSet(ours4, at, net.IPv4len), not(addressInSet(s.v4, at, net.IPv4len)), drop)
	}
	drop6 := func(at uint32) exprs {
		return join(addressInSet(ours6, at, net.IPv6len), not(addressInSet(s.v6, at, net.IPv6len)), drop)
	}
	dropNDP := func(kind byte) exprs {
		return join(etherType(ip6), protocol(icmp6), icmpType(kind), ndpTarget.inSet(ours6), not(ndpTarget.inSet(s.v6)), drop)
	}
	const arpSender, arpTarget = 14, 24
	leased := join(not(s.leaseExpired()), accept)
	forHost := exprs{&expr.Meta{Key: expr.MetaKeyPKTTYPE, Register: 1}, equals([]byte{unix.PACKET_HOST})}
	// With br_netfilter, NAT has already rewritten the destination when the input hook runs.
	s.chain(c, "to_addresses", nftables.ChainHookPrerouting).add(
		join(not(forHost), accept), leased,
		join(etherType(ip4), drop4(ipv4.destination)),
		join(etherType(ip6), drop6(ipv6.destination)),
	)
	s.chain(c, "address_queries", nftables.ChainHookInput).add(
		join(etherType(ip4), accept), leased,
		join(etherType(unix.ETH_P_ARP), drop4(arpTarget)),
		dropNDP(neighbourSolicitation),
	)
	s.chain(c, "from_addresses", nftables.ChainHookOutput).add(
		leased,
		join(etherType(unix.ETH_P_ARP), drop4(arpSender)),
		join(etherType(ip4), drop4(ipv4.source)),
		join(etherType(ip6), drop6(ipv6.source)),
		dropNDP(neighbourAdvertisement),
	)
	return nil
}
