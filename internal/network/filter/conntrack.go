package filter

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// The host and its workloads share one conntrack table, and the kernel drops the host's new
// connections when that table is full. Each workload address may therefore fill only a fraction of
// the table.

const (
	// conntrackTable is the nftables table that limits the tracked connections per workload
	// address. Unlike this package's other tables, it is never replaced, because its nftables sets
	// hold the connection counts.
	conntrackTable = "argon_connections"
	conntrackMax   = "/proc/sys/net/netfilter/nf_conntrack_max"
	// conntrackShare sets the limit: one address may fill 1/conntrackShare of the conntrack table.
	conntrackShare = 4
	// conntrackBuckets is the number of counters per address. Connections are spread over the
	// counters by flow hash, because the kernel walks a counter's whole connection list each time
	// it adds a connection.
	conntrackBuckets = 128
	// conntrackSetSize is large enough for all buckets of 8,192 addresses.
	conntrackSetSize = 8192 * conntrackBuckets
)

// limitConntrack limits each workload address to its share of the connection tracking table.
func limitConntrack() error {
	text, err := os.ReadFile(conntrackMax)
	if err != nil {
		return err
	}
	entries, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	if err != nil || entries == 0 { // zero means that the table has no limit
		return err
	}
	return limitConnections(uint32(entries) / conntrackShare)
}

// limitConnections installs rules that limit the number of tracked connections per address. Once an
// address has approximately the given number of connections, its new connections are dropped.
// limitConnections does nothing on a kernel without the nft_connlimit or nft_hash module.
func limitConnections(limit uint32) error {
	c, err := nftables.New()
	if err != nil {
		return err
	}
	t := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: conntrackTable})
	r := rules{c, t, c.AddChain(&nftables.Chain{
		Table: t, Name: "limit", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityMangle,
	})}
	c.FlushChain(r.chain)
	for _, f := range []struct {
		family  nftables.TableFamily
		address nftables.SetDatatype
		source  packetField
	}{
		{nftables.TableFamilyIPv4, nftables.TypeIPAddr, packetField{networkHeader, 12, 4}},
		{nftables.TableFamilyIPv6, nftables.TypeIP6Addr, source6},
	} {
		counts := &nftables.Set{
			Table: t, Name: "by_" + f.address.Name, Dynamic: true, Size: conntrackSetSize, Concatenation: true,
			KeyType: nftables.MustConcatSetType(nftables.TypeIFName, f.address, nftables.TypeMark),
		}
		if err := c.AddSet(counts, nil); err != nil {
			return err
		}
		const key = unix.NFT_REG32_00
		r.add(join(from(bridges), family(f.family), conntrackBits(expr.CtKeySTATE, expr.CtStateBitNEW), exprs{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: key},
			f.source.load(key + 4),
			&expr.Hash{Type: expr.HashTypeSym, Modulus: conntrackBuckets, DestRegister: key + 4 + f.source.size/4},
			&expr.Dynset{
				SrcRegKey: key, SetName: counts.Name, SetID: counts.ID, Operation: unix.NFT_DYNSET_OP_ADD,
				Exprs: []expr.Any{&expr.Connlimit{Count: max(1, limit/conntrackBuckets), Flags: expr.NFT_CONNLIMIT_F_INV}},
			},
		}, drop))
	}
	if err := c.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("update table %s: %w", conntrackTable, err)
	}
	return nil
}

// removeConntrackLimit deletes conntrackTable. Deleting a missing table fails, so the table is
// added first.
func removeConntrackLimit(c *nftables.Conn) {
	c.DelTable(c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: conntrackTable}))
}
