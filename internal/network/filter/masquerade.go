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
	from := func(first uint16) exprs {
		return exprs{
			&expr.Immediate{Register: 1, Data: binaryutil.BigEndian.PutUint16(first)},
			&expr.Immediate{Register: 2, Data: binaryutil.BigEndian.PutUint16(math.MaxUint16)},
			&expr.Masq{ToPorts: true, RegProtoMin: 1, RegProtoMax: 2},
		}
	}
	return []exprs{
		join(match, protocol(tcp), from(layout.FirstNATPortTCP)),
		join(match, protocol(udp), from(layout.FirstNATPortUDP)),
		join(match, exprs{&expr.Masq{}}),
	}
}

// dropSimultaneousOpen returns a rule that keeps a client's SYN from answering a masqueraded flow. The server may
// listen on a TCP port in the range of NAT.
func dropSimultaneousOpen() exprs {
	const sourceNAT, reply = 1 << 4, 1 // IPS_SRC_NAT and IP_CT_DIR_REPLY
	isReply := exprs{&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION}, equals([]byte{reply})}
	return join(protocol(tcp), opensConnection(), conntrackBits(expr.CtKeySTATUS, sourceNAT), isReply, drop)
}
