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
// (RFC 4861) instead of ARP, and each machine has self-assigned link-local addresses in addition to
// its assigned one.

// The packet fields that the rules inspect.
var (
	source6  = place{networkHeader, 8, 16}
	sender6  = place{linkHeader, 6, 6}
	asked6   = place{transportHeader, 8, 16} // the target address of a solicitation or advertisement
	option6  = place{transportHeader, 24, 2} // the type and length of the first option
	adapter6 = place{transportHeader, 26, 6} // the link-layer address in that option
)

// Neighbour discovery message types.
const (
	routerSolicitation = 133
	routerHere         = 134
	question           = 135
	reply              = 136
	redirect           = 137
)

// antiSpoof6 adds a chain that accepts only legitimate IPv6 traffic from machines, and returns a
// jump to it.
func ownAddresses6(c *nftables.Conn, t *nftables.Table, networks []layout.Network) (words, error) {
	own := &nftables.Set{
		Table: t, Name: "own6", Concatenation: true,
		KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeIP6Addr),
	}
	nics := &nftables.Set{
		Table: t, Name: "cards6", Concatenation: true, KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr),
	}
	var addresses, speakers []nftables.SetElement
	for _, n := range networks {
		for _, m := range n.Here() {
			i := slices.IndexFunc(m.Addresses, netip.Addr.Is6)
			if n.LAN != "" || i < 0 {
				continue
			}
			speakers = append(speakers, nftables.SetElement{Key: nic(m.Tap, m.MAC)})
			addresses = append(addresses, nftables.SetElement{Key: speaker(m.Tap, m.MAC, m.Addresses[i])})
		}
	}
	if err := errors.Join(c.AddSet(own, addresses), c.AddSet(nics, speakers)); err != nil {
		return nil, err
	}
	chain := c.AddChain(&nftables.Chain{Table: t, Name: "spoken6"})
	r, discovery := rules{c, t, chain}, protocol(icmp6)
	r.add(
		join(is(ipam.Link, source6), drop),
		join(not(discovery), together(own, sender6, source6), accept),
		join(not(together(nics, sender6)), drop),
		join(not(discovery), linkLocal(source6), accept),
		join(not(discovery), drop),
		join(message(routerHere), drop),
		join(message(redirect), drop),
	)
	r.add(neighbours(own, nics)...)
	r.add(
		join(discovery, together(own, sender6, source6), accept),
		join(discovery, linkLocal(source6), accept),
		join(discovery, is(netip.IPv6Unspecified(), source6), accept), // a host without an address yet
		drop,
	)
	return words{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain.Name}}, nil
}

// ndpRules returns rules that drop spoofed neighbour discovery messages.
func neighbours(own, nics *nftables.Set) (list []words) {
	// The message must not be fragmented or follow extension headers (RFC 6980).
	for _, kind := range []byte{question, reply} {
		list = append(list, join(message(kind), not(directly(icmp6)), drop))
	}
	// A solicitation from the unspecified address is duplicate address detection, and claims its
	// target (RFC 4862).
	wants := join(message(question), is(netip.IPv6Unspecified(), source6))
	for _, takes := range []words{message(reply), wants} {
		list = append(list,
			join(takes, is(ipam.Link, asked6), drop),
			join(takes, not(linkLocal(asked6)), not(together(own, sender6, asked6)), drop))
	}
	list = append(list, join(wants, accept))
	// Allow only one option, the sender's link-layer address. Further options could hide another
	// address.
	for _, one := range []struct{ kind, option byte }{{question, 1}, {reply, 2}} {
		const bare, whole = 24, 32
		kind := message(one.kind)
		list = append(list,
			join(kind, longer(whole), drop),
			join(kind, longer(bare), words{option6.load(1)}, not(words{equals([]byte{one.option, 1})}), drop),
			join(kind, longer(bare), not(together(nics, adapter6)), drop))
	}
	return list
}

// icmp6Type matches an ICMPv6 message type. The caller must already have matched ICMPv6.
func message(kind byte) words {
	return words{place{transportHeader, 0, 1}.load(1), equals([]byte{kind})}
}

func is(a netip.Addr, at place) words { return within(netip.PrefixFrom(a, a.BitLen()), at) }

// linkLocal matches a link-local address.
func linkLocal(at place) words { return within(netip.MustParsePrefix("fe80::/10"), at) }

// nextHeader matches if the protocol's header directly follows the IPv6 header.
func directly(p byte) words { return words{place{networkHeader, 6, 1}.load(1), equals([]byte{p})} }

// payloadLonger matches if the IPv6 payload length exceeds the given number of bytes.
func longer(than uint16) words {
	return words{
		place{networkHeader, 4, 2}.load(1),
		&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: binary.BigEndian.AppendUint16(nil, than)},
	}
}
