// Package firewall restricts NFS traffic with nftables, in the network namespaces of a share's file
// server and of the containers that mount it.
//
// An export's client list is not enough, because Ganesha lets any host that can connect manage
// sessions, and so release the locks of other clients. The firewall of a network belongs in
// network/filter.
package firewall

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/share"
)

// Admit atomically replaces the rules of the caller's network namespace, so that the NFS port
// accepts only loopback traffic and packets from privileged ports of the given clients. The rules
// are stateless, so they also cut the connections of a client that has lost its access.
func Admit(clients []share.Client) error {
	rules := [][]expr.Any{
		{&expr.Meta{Key: expr.MetaKeyIIFTYPE, Register: 1}, equals(loopbackType()), accept()},
		dropIPv6Fragments(),
		append(toNFS(), transport(sourcePort), &expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: port(capability.FirstUnprivilegedPort)}, reset()),
	}
	for _, c := range clients {
		if c.Denied {
			rules = append(rules, slices.Concat(from(c.Prefix), toNFS(), []expr.Any{reset()}))
		} else {
			rules = append(rules, append(from(c.Prefix), accept()))
		}
	}
	return replace("argon_share", filterChain(nftables.ChainHookInput), append(rules, append(toNFS(), reset())))
}

// RestrictToRoot keeps the ordinary users of a container from connecting to an NFS server from a
// privileged port. In a container every user may bind such a port, and could then claim any user
// ID. netns is a file descriptor of the container's network namespace.
func RestrictToRoot(netns int) error {
	rule := append(toNFS(),
		transport(sourcePort), &expr.Cmp{Op: expr.CmpOpLt, Register: 1, Data: port(capability.FirstUnprivilegedPort)},
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1}, differs(make([]byte, 4)),
		reset())
	return replace("argon_share", filterChain(nftables.ChainHookOutput), [][]expr.Any{rule}, nftables.WithNetNSFd(netns))
}

// OnlyNFS drops all TCP traffic of the caller's network namespace, except on loopback and on its NFS port. Redirect is not enough to
// keep a connection off the network, because a peer can create a tracked connection without NAT for the same ports beforehand.
func OnlyNFS() error {
	dropOthers := func(table string, hook *nftables.ChainHook, device expr.MetaKey, ownPort uint32) error {
		chain := filterChain(hook)
		chain.Priority = nftables.ChainPriorityRaw // This precedes connection tracking.
		return replace(table, chain, [][]expr.Any{{
			&expr.Meta{Key: device, Register: 1}, differs(loopbackType()),
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, equals([]byte{unix.IPPROTO_TCP}),
			transport(ownPort), differs(port(share.Port)), &expr.Verdict{Kind: expr.VerdictDrop},
		}})
	}
	return errors.Join(
		dropOthers("argon_received", nftables.ChainHookPrerouting, expr.MetaKeyIIFTYPE, destinationPort),
		dropOthers("argon_sent", nftables.ChainHookPostrouting, expr.MetaKeyOIFTYPE, sourcePort))
}

// PortRange is an inclusive range of TCP ports.
type PortRange struct{ First, Last uint16 }

// Redirect sends the outgoing TCP connections of the caller's network namespace to a local address,
// if their destination has that address's family and one of the ports.
func Redirect(ports []PortRange, to netip.AddrPort) error {
	family := byte(unix.NFPROTO_IPV4)
	if to.Addr().Is6() {
		family = unix.NFPROTO_IPV6
	}
	var rules [][]expr.Any
	for _, r := range ports {
		rules = append(rules, []expr.Any{
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, equals([]byte{family}),
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, equals([]byte{unix.IPPROTO_TCP}),
			transport(destinationPort), &expr.Range{Op: expr.CmpOpEq, Register: 1, FromData: port(r.First), ToData: port(r.Last)},
			&expr.Immediate{Register: 1, Data: to.Addr().AsSlice()}, &expr.Immediate{Register: 2, Data: port(to.Port())},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1, RegProtoMin: 2},
		})
	}
	return replace("argon_relay", &nftables.Chain{
		Name: "output", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookOutput,
		Priority: nftables.ChainPriorityNATDest,
	}, rules)
}

func filterChain(hook *nftables.ChainHook) *nftables.Chain {
	return &nftables.Chain{Name: "nfs", Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityFilter}
}

// replace installs a table with a single chain, in one transaction.
func replace(name string, chain *nftables.Chain, rules [][]expr.Any, options ...nftables.ConnOption) error {
	c, err := nftables.New(append(options, nftables.WithSockOptions(func(conn *netlink.Conn) error {
		const size = 16 << 20 // the kernel takes all rules in one batch and acknowledges each
		return errors.Join(conn.SetWriteBuffer(size), conn.SetReadBuffer(size))
	}))...)
	if err != nil {
		return err
	}
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
	c.FlushTable(table)
	chain.Table = table
	c.AddChain(chain)
	for _, r := range rules {
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: r})
	}
	return c.Flush()
}

// These are the offsets of the ports in a TCP header.
const sourcePort, destinationPort = 0, 2

// toNFS matches TCP packets to the NFS port.
func toNFS() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, equals([]byte{unix.IPPROTO_TCP}),
		transport(destinationPort), equals(port(share.Port)),
	}
}

// dropIPv6Fragments returns a rule against fragments, which can hide their ports. Unlike those of IPv4, they are reassembled only
// after the input hook. TCP does not need them.
func dropIPv6Fragments() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, equals([]byte{unix.NFPROTO_IPV6}),
		&expr.Exthdr{Op: expr.ExthdrOpIpv6, Type: unix.IPPROTO_FRAGMENT, Len: 1, Flags: unix.NFT_EXTHDR_F_PRESENT, DestRegister: 1},
		equals([]byte{1}), &expr.Verdict{Kind: expr.VerdictDrop},
	}
}

// from matches packets whose source address is in p.
func from(p netip.Prefix) []expr.Any {
	size := uint32(p.Addr().BitLen() / 8)
	family, offset := byte(unix.NFPROTO_IPV4), uint32(12)
	if p.Addr().Is6() {
		family, offset = unix.NFPROTO_IPV6, 8
	}
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, equals([]byte{family}),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: size, Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()),
			Xor: make([]byte, size),
		},
		equals(p.Masked().Addr().AsSlice()),
	}
}

func transport(offset uint32) expr.Any {
	return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2}
}

func port(n uint16) []byte         { return binary.BigEndian.AppendUint16(nil, n) }
func equals(data []byte) expr.Any  { return &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: data} }
func differs(data []byte) expr.Any { return &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: data} }
func loopbackType() []byte         { return binary.NativeEndian.AppendUint16(nil, unix.ARPHRD_LOOPBACK) }
func accept() expr.Any             { return &expr.Verdict{Kind: expr.VerdictAccept} }
func reset() expr.Any              { return &expr.Reject{Type: unix.NFT_REJECT_TCP_RST} }
