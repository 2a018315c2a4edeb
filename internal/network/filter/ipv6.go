package filter

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/argon-cluster/argon/internal/catalog/ipam"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file is the IPv6 part of antiSpoof. IPv6 resolves addresses with ICMPv6 neighbour discovery
// (RFC 4861) instead of ARP. In addition to the address that Argon assigns, each machine has
// link-local addresses that it chooses itself.

// The packet fields that the rules inspect.
var (
	source6      = packetField{networkHeader, 8, 16}
	sourceMAC    = packetField{linkHeader, 6, 6}
	ndpTarget    = packetField{transportHeader, 8, 16} // the target address of a solicitation or advertisement
	ndpOption    = packetField{transportHeader, 24, 2} // the type and length of the first option
	ndpOptionMAC = packetField{transportHeader, 26, 6} // the link-layer address in that option
)

// Neighbour discovery message types.
const (
	routerSolicitation     = 133
	routerAdvertisement    = 134
	neighbourSolicitation  = 135
	neighbourAdvertisement = 136
	redirect               = 137
)

// antiSpoof6 adds a chain that accepts only legitimate IPv6 traffic from machines, and returns a
// jump to it.
func antiSpoof6(c *nftables.Conn, t *nftables.Table, networks []layout.Network) (exprs, error) {
	own := &nftables.Set{
		Table: t, Name: "own6", Concatenation: true,
		KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeIP6Addr),
	}
	nics := &nftables.Set{
		Table: t, Name: "cards6", Concatenation: true, KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr),
	}
	var addresses, speakers []nftables.SetElement
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			i := slices.IndexFunc(m.Addresses, netip.Addr.Is6)
			if n.LAN != "" || i < 0 {
				continue
			}
			speakers = append(speakers, nftables.SetElement{Key: nic(m.Tap, m.MAC)})
			addresses = append(addresses, nftables.SetElement{Key: senderKey(m.Tap, m.MAC, m.Addresses[i])})
		}
	}
	if err := errors.Join(addSet(c, own, addresses), addSet(c, nics, speakers)); err != nil {
		return nil, err
	}
	r := addChain(c, t, "spoken6")
	r.add(ipv6Rules(sender{
		hasIP:  func(at packetField) exprs { return tupleIn(own, sourceMAC, at) },
		hasMAC: func(at packetField) exprs { return tupleIn(nics, at) },
	})...)
	return jump(r.chain.Name), nil
}

// sender holds conditions that match if a packet field has an address that the sender may use.
type sender struct{ hasIP, hasMAC func(at packetField) exprs }

// ipv6Rules returns rules that give every IPv6 packet a verdict.
func ipv6Rules(s sender) []exprs {
	discovery := protocol(icmp6)
	return slices.Concat([]exprs{
		join(addressIs(ipam.LinkLocalGateway, source6), spoofed),
		join(not(discovery), s.hasIP(source6), accept),
		join(not(s.hasMAC(sourceMAC)), drop), // not counted, because guests also send IPv6 in an IPv4 network
		join(not(discovery), linkLocal(source6), accept),
		join(not(discovery), spoofed),
		join(icmpType(routerAdvertisement), spoofed),
		join(icmpType(redirect), spoofed),
	}, ndpRules(s), []exprs{
		join(discovery, s.hasIP(source6), accept),
		join(discovery, linkLocal(source6), accept),
		join(discovery, addressIs(netip.IPv6Unspecified(), source6), accept), // a host without an address yet
		spoofed,
	})
}

// ndpRules returns rules that drop spoofed neighbour discovery messages.
func ndpRules(s sender) (list []exprs) {
	// The message must not be fragmented or follow extension headers (RFC 6980).
	for _, kind := range []byte{neighbourSolicitation, neighbourAdvertisement} {
		list = append(list, join(icmpType(kind), not(nextHeader(icmp6)), spoofed))
	}
	// A neighbour solicitation from the unspecified address is a duplicate address detection probe
	// (RFC 4862). With it, the sender claims the target address as its own.
	wants := join(icmpType(neighbourSolicitation), addressIs(netip.IPv6Unspecified(), source6))
	for _, takes := range []exprs{icmpType(neighbourAdvertisement), wants} {
		list = append(list,
			join(takes, addressIs(ipam.LinkLocalGateway, ndpTarget), spoofed),
			join(takes, not(linkLocal(ndpTarget)), not(s.hasIP(ndpTarget)), spoofed))
	}
	list = append(list, join(wants, accept))
	// Allow only one option, the sender's link-layer address. Further options could hide another
	// address.
	for _, one := range []struct{ kind, option byte }{{neighbourSolicitation, 1}, {neighbourAdvertisement, 2}} {
		const bare, whole = 24, 32
		kind := icmpType(one.kind)
		list = append(list,
			join(kind, payloadLonger(whole), spoofed),
			join(kind, payloadLonger(bare), exprs{ndpOption.load(1)}, not(exprs{equals([]byte{one.option, 1})}), spoofed),
			join(kind, payloadLonger(bare), not(s.hasMAC(ndpOptionMAC)), spoofed))
	}
	return list
}

func addressIs(a netip.Addr, at packetField) exprs {
	return inPrefix(netip.PrefixFrom(a, a.BitLen()), at)
}

// linkLocal matches a link-local address.
func linkLocal(at packetField) exprs { return inPrefix(linkLocalPrefix, at) }

// nextHeader matches if the header of protocol p directly follows the IPv6 header.
func nextHeader(p byte) exprs {
	return exprs{packetField{networkHeader, 6, 1}.load(1), equals([]byte{p})}
}

// payloadLonger matches if the IPv6 payload length exceeds the given number of bytes.
func payloadLonger(than uint16) exprs {
	return exprs{
		packetField{networkHeader, 4, 2}.load(1),
		&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: binary.BigEndian.AppendUint16(nil, than)},
	}
}
