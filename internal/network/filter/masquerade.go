package filter

import (
	"math"

	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file applies source NAT without letting a workload claim a port of its server. By default, the kernel keeps a
// flow's source port even if the server listens on it. What the peer then sends to that port counts as a reply, and
// goes to the workload ("port shadow", CVE-2021-3773).

// masquerade returns the rules that give the matching flows an address of the server as their source.
func masquerade(match exprs) []exprs {
	from := func(first uint16, random bool) exprs {
		return append(loadPortRange(1, first), &expr.Masq{ToPorts: true, FullyRandom: random, RegProtoMin: 1, RegProtoMax: 2})
	}
	return []exprs{
		// The server may listen on a TCP port in this range, so the workload must not choose one.
		join(match, trackedAs(tcp), from(layout.FirstNATPortTCP, true)),
		join(match, trackedAs(udp), from(layout.FirstNATPortUDP, false)), // Hole punching needs a stable port.
		join(match, exprs{&expr.Masq{}}),
	}
}

// trackedAs matches the protocol of a packet's tracked connection. NAT rules must use it instead of the packet's protocol, because
// the two differ behind an IPv6 authentication header, and the first packet decides the NAT of all later ones.
func trackedAs(p byte) exprs {
	return exprs{&expr.Ct{Register: 1, Key: expr.CtKeyPROTOCOL}, equals([]byte{p})}
}

// loadPortRange loads a port into a register, and the highest port into the next one.
func loadPortRange(register uint32, first uint16) exprs {
	return exprs{
		&expr.Immediate{Register: register, Data: binaryutil.BigEndian.PutUint16(first)},
		&expr.Immediate{Register: register + 1, Data: binaryutil.BigEndian.PutUint16(math.MaxUint16)},
	}
}

// A workload can still get a given TCP port by chance. A client's SYN then matches the workload's flow, and conntrack
// either treats it as a reply or finds it invalid. The next two rules drop it in both cases, so that the client never
// sends data.

// dropSimultaneousOpen returns a rule for the forward hook.
func dropSimultaneousOpen() exprs {
	const sourceNAT, reply = 1 << 4, 1 // IPS_SRC_NAT and IP_CT_DIR_REPLY
	isReply := exprs{&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION}, equals([]byte{reply})}
	return join(protocol(tcp), opensConnection(), conntrackBits(expr.CtKeySTATUS, sourceNAT), isReply, drop)
}

// dropInvalidOpen returns a rule for the input hook.
func dropInvalidOpen() exprs {
	inRange := exprs{
		destinationPort.load(1),
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: binaryutil.BigEndian.PutUint16(layout.FirstNATPortTCP)},
	}
	return join(protocol(tcp), inRange, opensConnection(), conntrackBits(expr.CtKeySTATE, expr.CtStateBitINVALID), drop)
}
