package filter

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// The host and its workloads share one conntrack table, and the kernel drops the host's new
// connections when that table is full. Each NIC of a workload may therefore fill only a fraction of
// the table.

const (
	// conntrackTable is the nftables table that limits the tracked connections per
	// NIC. Unlike this package's other tables, it is never replaced, because its nftables sets
	// hold the connection counts.
	conntrackTable = "argon_connections"
	conntrackMax   = "/proc/sys/net/netfilter/nf_conntrack_max"
	// conntrackShare sets the limit: one NIC may fill 1/conntrackShare of the conntrack table.
	conntrackShare = 4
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
// NIC has approximately the given number of connections, its new connections are dropped.
// limitConnections does nothing on a kernel without the nft_connlimit or nft_hash module.
func limitConnections(networks []layout.Network, limit uint32) error {
	c, err := nftables.New(nftables.WithSockOptions(largeBuffers))
	if err != nil {
		return err
	}
	t := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: conntrackTable})
	r := rules{c, t, c.AddChain(&nftables.Chain{
		Table: t, Name: "limit", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityMangle,
	})}
	c.FlushChain(r.chain)
	counts := &nftables.Set{
		Table: t, Name: "by_nic", Dynamic: true, Size: conntrackSetSize, Concatenation: true,
		KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeMark),
	}
	if err := c.AddSet(counts, nil); err != nil {
		return err
	}
	r.add(join(from(bridges), dropOverLimit(counts, limit, sourceMAC.load(macRegister))))
	for _, n := range networks {
		for _, m := range n.LocalMembers() {
			r.add(limitAllowedMACs(counts, limit, n, m)...)
		}
	}
	if err := c.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("update table %s: %w", conntrackTable, err)
	}
	return nil
}

// These registers hold the key of a connection counter.
const (
	bridgeRegister = unix.NFT_REG32_00
	macRegister    = unix.NFT_REG32_04
	bucketRegister = unix.NFT_REG32_06
)

// dropOverLimit charges a new connection to the MAC address that loadMAC puts in macRegister, and drops
// the packet if that address has reached the limit.
func dropOverLimit(counts *nftables.Set, limit uint32, loadMAC expr.Any) exprs {
	over := &expr.Connlimit{Count: max(1, limit/conntrackBuckets), Flags: expr.NFT_CONNLIMIT_F_INV}
	return join(conntrackBits(expr.CtKeySTATE, expr.CtStateBitNEW), exprs{
		&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: bridgeRegister},
		loadMAC,
		&expr.Hash{Type: expr.HashTypeSym, Modulus: conntrackBuckets, DestRegister: bucketRegister},
		&expr.Dynset{
			SrcRegKey: bridgeRegister, SetName: counts.Name, SetID: counts.ID, Operation: unix.NFT_DYNSET_OP_ADD,
			Exprs: []expr.Any{over},
		},
	}, drop)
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

// removeConntrackLimit deletes conntrackTable. Deleting a missing table fails, so the table is
// added first.
func removeConntrackLimit(c *nftables.Conn) {
	c.DelTable(c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: conntrackTable}))
}
