package filter

import (
	"encoding/binary"
	"errors"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// portsTable returns the table that marks the traffic of published ports. It has its own
// transactions, because networks must also work on a kernel without the nft_socket module.
func portsTable() *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyINet, Name: "argon_ports"}
}

// markPortTraffic marks the packets that workloads send to the sockets of the port forwarder. The rules
// match sockets instead of port numbers. Otherwise, publishing the port of a host service would give
// workloads access to that service.
func markPortTraffic(c *nftables.Conn) error {
	t := portsTable()
	if hasRules(c, t, "published") {
		return nil // The rules do not depend on the networks.
	}
	deleteTable(c, t)
	c.AddTable(t)
	chain := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) rules {
		return filterChain(c, t, name, hook, &priority)
	}
	const beforeFilter, afterReversePathFilter = -10, 200
	chain("transparent", nftables.ChainHookOutput, beforeFilter).add(join(to(bridges), marked(layout.MarkTransparent), exprs{
		&expr.Immediate{Register: 1, Data: markValue(layout.MarkTransparent)},
		&expr.Ct{Key: expr.CtKeyMARK, Register: 1, SourceRegister: true},
	}))
	divert := chain("divert", nftables.ChainHookPrerouting, afterReversePathFilter)
	transparent := exprs{&expr.Ct{Key: expr.CtKeyMARK, Register: 1}, equals(markValue(layout.MarkTransparent))}
	divert.add(join(from(bridges), transparent, setMark(layout.MarkDiverted)))
	if err := c.Flush(); err != nil {
		return err
	}
	// The packets of a machine with a floating IP bypass connection tracking.
	divert.add(join(from(bridges), untracked(), socketMarked(layout.MarkTransparent), setMark(layout.MarkDiverted)))
	chain("published", nftables.ChainHookInput, beforeFilter).
		add(join(from(bridges), socketMarked(layout.MarkPublished), setMark(layout.MarkPublished)))
	if err := c.Flush(); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

func hasRules(c *nftables.Conn, t *nftables.Table, chain string) bool {
	list, err := c.GetRules(t, &nftables.Chain{Name: chain})
	return err == nil && len(list) > 0
}

func markValue(mark uint32) []byte { return binary.NativeEndian.AppendUint32(nil, mark) }

func marked(mark uint32) exprs {
	return exprs{&expr.Meta{Key: expr.MetaKeyMARK, Register: 1}, equals(markValue(mark))}
}

func socketMarked(mark uint32) exprs {
	return exprs{&expr.Socket{Key: expr.SocketKeyMark, Register: 1}, equals(markValue(mark))}
}

func setMark(mark uint32) exprs {
	return exprs{&expr.Immediate{Register: 1, Data: markValue(mark)}, &expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true}}
}
