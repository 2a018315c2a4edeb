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

// This file is ownAddresses for IPv6. Who has which address is asked there by ICMP, not by ARP
// (neighbour discovery, RFC 4861), and each machine has addresses of its own making beside the
// one that it is given, which hold on its link only.

// Where a packet has what is looked at.
var (
	source6  = place{networkHeader, 8, 16}
	sender6  = place{linkHeader, 6, 6}
	asked6   = place{transportHeader, 8, 16} // the address that a question or an answer is about
	option6  = place{transportHeader, 24, 2} // the first option's kind and length
	adapter6 = place{transportHeader, 26, 6} // the hardware address in it
)

// The messages of neighbour discovery.
const (
	routerSolicitation = 133
	routerHere         = 134
	question           = 135
	reply              = 136
	redirect           = 137
)

// ownAddresses6 makes a chain that lets through what machines may say in IPv6, and nothing
// else. It returns the way there.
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
		join(discovery, is(netip.IPv6Unspecified(), source6), accept), // who has no address yet
		drop,
	)
	return words{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain.Name}}, nil
}

// neighbours drop what would have others believe that an address is somebody else's.
func neighbours(own, nics *nftables.Set) (list []words) {
	// What is said has to be all in one packet, where it is looked for (RFC 6980).
	for _, kind := range []byte{question, reply} {
		list = append(list, join(message(kind), not(directly(icmp6)), drop))
	}
	// Who asks without an address is about to take the one that it asks for (RFC 4862).
	wants := join(message(question), is(netip.IPv6Unspecified(), source6))
	for _, takes := range []words{message(reply), wants} {
		list = append(list,
			join(takes, is(ipam.Link, asked6), drop),
			join(takes, not(linkLocal(asked6)), not(together(own, sender6, asked6)), drop))
	}
	list = append(list, join(wants, accept))
	// One option has room, the sender's hardware address: behind others there might be another
	// one.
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

// message: it is such a message of ICMPv6. The caller knows that it is one.
func message(kind byte) words {
	return words{place{transportHeader, 0, 1}.load(1), equals([]byte{kind})}
}

func is(a netip.Addr, at place) words { return within(netip.PrefixFrom(a, a.BitLen()), at) }

// linkLocal: the address holds on its link only.
func linkLocal(at place) words { return within(netip.MustParsePrefix("fe80::/10"), at) }

// directly: nothing stands between IPv6's header and that of this protocol.
func directly(p byte) words { return words{place{networkHeader, 6, 1}.load(1), equals([]byte{p})} }

// longer: there are more bytes than that behind IPv6's header.
func longer(than uint16) words {
	return words{
		place{networkHeader, 4, 2}.load(1),
		&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: binary.BigEndian.AppendUint16(nil, than)},
	}
}
