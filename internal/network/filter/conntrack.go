package filter

import (
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// The host and its workloads share one conntrack table, and the kernel drops the host's new
// connections when that table is full. Each NIC, each project and all workloads together may therefore
// fill only a fraction of the table.

const (
	// conntrackTable is the nftables table that limits the tracked connections per
	// NIC. Unlike this package's other tables, it is never replaced, because its nftables sets
	// hold the connection counts.
	conntrackTable = "argon_connections"
	conntrackMax   = "/proc/sys/net/netfilter/nf_conntrack_max"
	// conntrackShare sets the limit: one NIC may fill 1/conntrackShare of the conntrack table.
	conntrackShare = 4
	// projectShares and totalShares are the limits of a project and of all workloads, as multiples of a
	// NIC's limit.
	projectShares, totalShares = 2, 3
	// conntrackBuckets is the number of counters per NIC. Connections are spread over the
	// counters by flow hash, because the kernel walks a counter's whole connection list each time
	// it adds a connection.
	conntrackBuckets = 128
	// conntrackSetSize is large enough for all buckets of 8,192 NICs.
	conntrackSetSize = 8192 * conntrackBuckets
)

// limitConntrack limits each NIC to its share of the connection tracking table.
func limitConntrack(networks []layout.Network) error {
	text, err := os.ReadFile(conntrackMax)
	if err != nil {
		return err
	}
	entries, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil || entries == 0 { // zero means that the table has no limit
		return err
	}
	return limitConnections(networks, uint32(entries)/conntrackShare)
}

// limitConnections installs rules that limit the number of tracked connections per NIC. Once a
// NIC has approximately the given number of connections, its new connections are dropped. The limits of
// a project and of all workloads are multiples of that number.
// limitConnections does nothing on a kernel without the nft_connlimit or nft_hash module.
func limitConnections(networks []layout.Network, limit uint32) error {
	c, err := connect()
	if err != nil {
		return err
	}
	t := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: conntrackTable})
	r := filterChain(c, t, "limit", nftables.ChainHookPrerouting, nftables.ChainPriorityMangle)
	c.FlushChain(r.chain)
	counts := &nftables.Set{
		Table: t, Name: "by_nic", Dynamic: true, Size: conntrackSetSize, Concatenation: true,
		KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeMark),
	}
	if err := addSet(c, counts, nil); err != nil {
		return err
	}
	r.add(join(from(bridges), dropOverLimit(counts, limit, sourceMAC.load(macRegister))))
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			r.add(limitAllowedMACs(counts, limit, n, m)...)
		}
	}
	if err := limitGroups(c, r, networks, limit); err != nil {
		return err
	}
	if err := c.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("update table %s: %w", conntrackTable, err)
	}
	return nil
}

// limitGroups adds the limits of each project and of all workloads. Narrower limits come first, so that a
// dropped connection is not charged to a wider group.
func limitGroups(c *nftables.Conn, r rules, networks []layout.Network, limit uint32) error {
	counts := &nftables.Set{
		Table: r.chain.Table, Name: "by_group", Dynamic: true, Size: conntrackSetSize, KeyType: nftables.TypeMark,
	}
	if err := addSet(c, counts, nil); err != nil {
		return err
	}
	// A group owns a range of buckets. A larger group has more buckets, so that their lists stay short.
	charge := func(firstBucket, shares uint32) exprs {
		bucket := &expr.Hash{
			Type: expr.HashTypeSym, Offset: firstBucket, Modulus: shares * conntrackBuckets, DestRegister: keyRegister,
		}
		return dropIfFull(counts, limit, exprs{bucket})
	}
	for _, n := range networks {
		r.add(join(from(n.Bridge()+"\x00"), charge(firstProjectBucket(n.Project), projectShares)))
	}
	r.add(join(from(bridges), charge(0, totalShares)))
	return nil
}

// firstProjectBucket returns the start of a project's range of buckets, in the upper half of the key space.
// It depends only on the project, because the counts outlive the rules.
func firstProjectBucket(project string) uint32 {
	hash := crc32.ChecksumIEEE([]byte(project)) | 1<<31
	return hash - hash%(projectShares*conntrackBuckets)
}

// These registers hold the key of a connection counter.
const (
	keyRegister    = unix.NFT_REG32_00
	macRegister    = unix.NFT_REG32_04
	bucketRegister = unix.NFT_REG32_06
)

// dropOverLimit charges a new connection to the MAC address that loadMAC puts in macRegister, and drops
// the packet if that address has reached the limit.
func dropOverLimit(counts *nftables.Set, limit uint32, loadMAC expr.Any) exprs {
	return dropIfFull(counts, limit, exprs{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: keyRegister},
		loadMAC,
		&expr.Hash{Type: expr.HashTypeSym, Modulus: conntrackBuckets, DestRegister: bucketRegister},
	})
}

// dropIfFull charges a new connection to the bucket whose key starts in keyRegister after loadKey, and drops
// the packet if that bucket is full.
func dropIfFull(counts *nftables.Set, limit uint32, loadKey exprs) exprs {
	over := &expr.Connlimit{Count: max(1, limit/conntrackBuckets), Flags: expr.NFT_CONNLIMIT_F_INV}
	charge := &expr.Dynset{
		SrcRegKey: keyRegister, SetName: counts.Name, SetID: counts.ID, Operation: unix.NFT_DYNSET_OP_ADD,
		Exprs: []expr.Any{over},
	}
	return join(conntrackBits(expr.CtKeySTATE, expr.CtStateBitNEW), loadKey, exprs{charge}, drop)
}

// limitAllowedMACs returns rules that charge the connections from a NIC's extra MAC addresses to the NIC.
func limitAllowedMACs(counts *nftables.Set, limit uint32, n layout.Network, m layout.Member) (list []exprs) {
	if m.Exceptions == nil {
		return nil
	}
	own, _ := net.ParseMAC(m.MAC) // The catalog holds only valid addresses.
	charge := dropOverLimit(counts, limit, &expr.Immediate{Register: macRegister, Data: own})
	for _, text := range m.Exceptions.MACs {
		extra, _ := net.ParseMAC(text)
		list = append(list, join(from(n.Bridge()+"\x00"), exprs{sourceMAC.load(1), equals(extra)}, charge))
	}
	return list
}

// ForgetConnections deletes the tracked connections that have an address in the subnets. NAT would otherwise
// forward the replies to a removed network into the next network that gets its subnet.
func ForgetConnections(subnets []netip.Prefix) error {
	h, err := netlink.NewHandle(unix.NETLINK_NETFILTER) // Otherwise each deletion opens a socket.
	if err != nil {
		return fmt.Errorf("filter: open conntrack connection: %w", err)
	}
	defer h.Close()
	for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
		if _, err := h.ConntrackDeleteFilters(netlink.ConntrackTable, family, inSubnets(subnets)); err != nil {
			return fmt.Errorf("filter: delete the tracked connections of %v: %w", subnets, err)
		}
	}
	return nil
}

// inSubnets implements netlink.CustomConntrackFilter.
type inSubnets []netip.Prefix

func (s inSubnets) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	// The source of each direction is a real endpoint, even with NAT.
	return s.contain(flow.Forward.SrcIP) || s.contain(flow.Reverse.SrcIP)
}

func (s inSubnets) contain(ip net.IP) bool {
	a, _ := netip.AddrFromSlice(ip)
	return slices.ContainsFunc(s, func(subnet netip.Prefix) bool { return subnet.Contains(a.Unmap()) })
}
