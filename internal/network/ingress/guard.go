package ingress

import (
	"fmt"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// These are offsets in a frame. The kernel has already removed its VLAN tag.
const (
	etherType     = 12
	networkHeader = 14
	ipv4Length    = networkHeader + 2
	ipv4Fragment  = networkHeader + 6
	ipv4Protocol  = networkHeader + 9
	ipv6Length    = networkHeader + 4
	ipv6Next      = networkHeader + 6
	ipv6Payload   = networkHeader + 40
)

// MaxFrameBytes is the size of the largest frame that passes the Guard. It suffices for any IP packet. vhost-net has no such limit.
const MaxFrameBytes = 65 << 10

// These are offsets in struct __sk_buff.
const frameLength, segmentSize = 0, 176

// These registers keep their values across calls and loads from the frame. Such loads require the frame in R6.
const (
	frame    = asm.R6
	offset   = asm.R7
	protocol = asm.R8
	scratch  = asm.R9
)

// Guard drops the frames with which a workload could evade the rules of package filter.
//
// Most of them abuse offloads. The kernel or a NIC segments a frame and writes its checksum after all rules have run, as
// the sender directs. Guard admits an offload only if it cannot change what a rule would have decided.
type Guard struct{ code asm.Instructions }

// NewGuard returns a Guard for the running kernel. If it cannot check offloaded checksums there, it returns an error
// together with a Guard that makes all other checks.
func NewGuard() (Guard, error) {
	skb, err := locateFields()
	if err == nil {
		g := guardWith(passIfChecksumIsComplete(skb), dropMisplacedChecksum(skb))
		var program *ebpf.Program
		if program, err = load(g.code); err == nil { // A kernel in lockdown mode can refuse the program.
			return g, program.Close()
		}
	}
	return guardWithoutChecksums(), fmt.Errorf("check offloaded checksums: %w", err)
}

func guardWithoutChecksums() Guard { return guardWith(asm.Instructions{asm.Ja.Label("pass")}, nil) }

func guardWith(passIfComplete, checkChecksum asm.Instructions) Guard {
	return Guard{slices.Concat(
		dropLinkLocal(),
		asm.Instructions{asm.LoadMem(asm.R0, frame, frameLength, asm.Word), asm.JGT.Imm(asm.R0, MaxFrameBytes, "drop")},
		asm.Instructions{asm.LoadMem(asm.R0, frame, segmentSize, asm.Word), asm.JNE.Imm(asm.R0, 0, "offloaded")},
		passIfComplete,
		findTransportHeader(), dropOtherProtocols(), dropInconsistentSegments(),
		passIfComplete, checkChecksum,
		asm.Instructions{
			asm.Mov.Imm(asm.R0, Continue).WithSymbol("pass"), asm.Return(),
			asm.Mov.Imm(asm.R0, drop).WithSymbol("drop"), asm.Return(),
		})}
}

// Protect applies the Guard to the frames from the workload behind a device.
func (g Guard) Protect(link netlink.Link) error { return Attach(link, stageGuard, g.code) }

// dropLinkLocal drops the frames to 01:80:c2:00:00:0X (IEEE 802.1Q, table 8-1). A bridge learns their source addresses
// without running its hooks. They include BPDUs, which would make a switch with BPDU guard disable the server's port.
func dropLinkLocal() asm.Instructions {
	return asm.Instructions{
		asm.Mov.Reg(frame, asm.R1),
		asm.LoadAbs(0, asm.Word), asm.Xor.Imm(asm.R0, 0x0180c200), asm.Mov.Reg(scratch, asm.R0),
		asm.LoadAbs(4, asm.Half), asm.And.Imm(asm.R0, 0xfff0), asm.Or.Reg(asm.R0, scratch), asm.JEq.Imm(asm.R0, 0, "drop"),
	}
}

// passIfChecksumIsComplete continues only for a frame whose checksum is offloaded (CHECKSUM_PARTIAL in skbuff.h).
func passIfChecksumIsComplete(skb skBuff) asm.Instructions {
	const stateBits, partial = 3, 3
	return append(readField(skb.ipSummed), asm.And.Imm(asm.R0, stateBits), asm.JNE.Imm(asm.R0, partial, "pass"))
}

// findTransportHeader sets offset and protocol, and sets scratch to the frame's length according to its IP header. It
// drops fragments and frames without IP. It checks the length first, because a load beyond the end would accept the frame.
//
// It skips one IPv6 extension header, which tunnels use, but not in front of UDP. Linux 6.1 counts that header in the
// offset of each UDP fragment, so the offset can wrap around, and turn payload into a new packet.
func findTransportHeader() asm.Instructions {
	const minHeader, fragmentBits = 8, 0x3fff
	return asm.Instructions{
		asm.LoadMem(scratch, frame, frameLength, asm.Word).WithSymbol("offloaded"),
		asm.JLT.Imm(scratch, networkHeader+20+minHeader, "drop"),
		asm.LoadAbs(etherType, asm.Half), asm.JEq.Imm(asm.R0, unix.ETH_P_IPV6, "ipv6"), asm.JNE.Imm(asm.R0, unix.ETH_P_IP, "drop"),

		asm.LoadAbs(ipv4Fragment, asm.Half), asm.JSet.Imm(asm.R0, fragmentBits, "drop"),
		asm.LoadAbs(ipv4Length, asm.Half), asm.Mov.Imm(scratch, networkHeader), asm.Add.Reg(scratch, asm.R0),
		asm.LoadAbs(ipv4Protocol, asm.Byte), asm.Mov.Reg(protocol, asm.R0),
		asm.LoadAbs(networkHeader, asm.Byte), asm.And.Imm(asm.R0, 0x0f), asm.Mul.Imm(asm.R0, 4),
		asm.Mov.Imm(offset, networkHeader), asm.Add.Reg(offset, asm.R0), asm.Ja.Label("transport"),

		asm.JLT.Imm(scratch, ipv6Payload+minHeader, "drop").WithSymbol("ipv6"),
		asm.LoadAbs(ipv6Length, asm.Half), asm.Mov.Imm(scratch, ipv6Payload), asm.Add.Reg(scratch, asm.R0),
		asm.LoadAbs(ipv6Next, asm.Byte), asm.Mov.Reg(protocol, asm.R0), asm.Mov.Imm(offset, ipv6Payload),
		asm.JEq.Imm(protocol, unix.IPPROTO_HOPOPTS, "extension"), asm.JEq.Imm(protocol, unix.IPPROTO_ROUTING, "extension"),
		asm.JNE.Imm(protocol, unix.IPPROTO_DSTOPTS, "transport"),

		asm.LoadAbs(ipv6Payload, asm.Byte).WithSymbol("extension"), asm.Mov.Reg(protocol, asm.R0),
		asm.JEq.Imm(protocol, unix.IPPROTO_UDP, "drop"),
		asm.LoadAbs(ipv6Payload+1, asm.Byte), asm.Add.Imm(asm.R0, 1), asm.Mul.Imm(asm.R0, 8), asm.Add.Reg(offset, asm.R0),
	}
}

// dropOtherProtocols admits the protocols for which senders use offloads. Rules inspect the bodies of others, such as ICMP.
func dropOtherProtocols() asm.Instructions {
	code := asm.Instructions{asm.JEq.Imm(protocol, unix.IPPROTO_TCP, "segments").WithSymbol("transport")}
	for _, p := range []int32{unix.IPPROTO_UDP, unix.IPPROTO_SCTP, unix.IPPROTO_GRE, unix.IPPROTO_IPIP, unix.IPPROTO_IPV6} {
		code = append(code, asm.JEq.Imm(protocol, p, "segments"))
	}
	return append(code, asm.Ja.Label("drop"))
}

// dropInconsistentSegments drops a frame for segmentation whose IP header has the wrong length. Rules would see no ports
// in it, and segmentation would repair it. Fragments of less than 8 bytes would overlap the UDP header.
func dropInconsistentSegments() asm.Instructions {
	const minSegment = 8
	return asm.Instructions{
		asm.LoadMem(asm.R0, frame, segmentSize, asm.Word).WithSymbol("segments"), asm.JEq.Imm(asm.R0, 0, "unsegmented"),
		asm.JLT.Imm(asm.R0, minSegment, "drop"),
		asm.LoadMem(asm.R0, frame, frameLength, asm.Word), asm.JNE.Reg(asm.R0, scratch, "drop"),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("unsegmented"),
	}
}

// dropMisplacedChecksum drops a frame whose checksum would overwrite a header field, such as a port or an address. The
// checksum may go to the protocol's checksum field, or further back, as in a tunnel.
func dropMisplacedChecksum(skb skBuff) asm.Instructions {
	const greChecksum, udpChecksum, tcpChecksum = 4, 6, 16
	return slices.Concat(
		readField(skb.macHeader), asm.Instructions{asm.Add.Reg(offset, asm.R0)}, // csum_start also counts from the buffer's start.
		// Some NICs use only csum_start.
		readField(skb.csumStart), asm.Instructions{asm.JLT.Reg(asm.R0, offset, "drop"), asm.Mov.Reg(scratch, asm.R0)},
		readField(skb.csumOffset), asm.Instructions{
			asm.Add.Reg(asm.R0, scratch), asm.Sub.Reg(asm.R0, offset),
			asm.JLT.Imm(asm.R0, greChecksum, "drop"), asm.JEq.Imm(protocol, unix.IPPROTO_GRE, "pass"),
			asm.JLT.Imm(asm.R0, udpChecksum, "drop"), asm.JNE.Imm(protocol, unix.IPPROTO_TCP, "pass"),
			asm.JLT.Imm(asm.R0, tcpChecksum, "drop"),
		})
}
