package hostfw

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// This file evaluates nftables rules for a probe. It understands matches on devices, addresses,
// protocols, ports and the conntrack state. Any other match is resolved in the packet's favour, so the
// evaluation can miss a conflict but does not invent one.

// maxJumps is the kernel's limit on nested chains.
const maxJumps = 16

// ephemeralPort is the client's port in a reply.
const ephemeralPort = 50000

// object identifies a chain or a set.
type object struct {
	table nftables.Table
	name  string
}

// ruleset reads rules and sets from the kernel on demand, and keeps the first error.
type ruleset struct {
	conn  nftables.Conn
	rules map[object][]*nftables.Rule
	sets  map[object][]nftables.SetElement
	err   error
}

func newRuleset() *ruleset {
	return &ruleset{rules: map[object][]*nftables.Rule{}, sets: map[object][]nftables.SetElement{}}
}

func (s *ruleset) rulesOf(t *nftables.Table, chain string) []*nftables.Rule {
	key := object{*t, chain}
	if _, ok := s.rules[key]; !ok {
		list, err := s.conn.GetRules(t, &nftables.Chain{Name: chain})
		s.rules[key], s.err = list, cmp.Or(s.err, err)
	}
	return s.rules[key]
}

func (s *ruleset) elementsOf(t *nftables.Table, set string) []nftables.SetElement {
	key := object{*t, set}
	if _, ok := s.sets[key]; !ok {
		list, err := s.conn.GetSetElements(&nftables.Set{Table: t, Name: set})
		s.sets[key], s.err = list, cmp.Or(s.err, err)
	}
	return s.sets[key]
}

// drops reports whether a base chain certainly drops a packet.
func (s *ruleset) drops(c *nftables.Chain, p probe) bool {
	v := s.chainVerdict(c.Table, c.Name, p, 0)
	return v == expr.VerdictDrop || v == expr.VerdictReturn && c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
}

// chainVerdict returns a chain's verdict, or VerdictReturn if no rule decides.
func (s *ruleset) chainVerdict(t *nftables.Table, chain string, p probe, depth int) expr.VerdictKind {
	if depth > maxJumps { // The rules changed while they were being read.
		return expr.VerdictAccept
	}
	for _, rule := range s.rulesOf(t, chain) {
		v, certain := s.ruleVerdict(t, rule, p)
		kind := v.Kind
		if kind == expr.VerdictJump || kind == expr.VerdictGoto {
			kind = s.chainVerdict(t, v.Chain, p, depth+1)
		}
		switch {
		case kind == expr.VerdictContinue, kind == expr.VerdictReturn && v.Kind == expr.VerdictJump:
		case certain:
			return kind
		case kind != expr.VerdictDrop:
			return expr.VerdictAccept
		}
	}
	return expr.VerdictReturn
}

// ruleVerdict returns a rule's verdict, or VerdictContinue if the rule does not match. certain is false
// if the verdict depends on an unsupported match.
func (s *ruleset) ruleVerdict(t *nftables.Table, rule *nftables.Rule, p probe) (_ expr.Verdict, certain bool) {
	next := expr.Verdict{Kind: expr.VerdictContinue}
	registers := map[uint32][]byte{} // A nil value is unknown.
	certain = true
	for _, e := range rule.Exprs {
		matches, known := true, true
		switch e := e.(type) {
		case *expr.Verdict:
			return *e, certain
		case *expr.Reject:
			return expr.Verdict{Kind: expr.VerdictDrop}, certain
		case *expr.Queue:
			return expr.Verdict{Kind: expr.VerdictAccept}, false
		case *expr.Cmp:
			matches, known = compare(registers[e.Register], e.Op, e.Data)
		case *expr.Range:
			above, ok := compare(registers[e.Register], expr.CmpOpGte, e.FromData)
			below, _ := compare(registers[e.Register], expr.CmpOpLte, e.ToData)
			matches, known = (above && below) == (e.Op == expr.CmpOpEq), ok
		case *expr.Lookup:
			element, ok := find(s.elementsOf(t, e.SetName), registers[e.SourceRegister])
			if e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT && (element != nil || !ok) {
				return mappedVerdict(element), certain
			}
			delete(registers, e.DestRegister)
			matches, known = (element != nil) != e.Invert, ok
		case *expr.Counter, *expr.Log:
		default:
			known = p.load(e, registers)
		}
		if known && !matches {
			return next, true
		}
		certain = certain && known
	}
	return next, true
}

func compare(value []byte, op expr.CmpOp, with []byte) (matches, known bool) {
	if len(value) < len(with) {
		return false, false
	}
	switch bytes.Compare(value[:len(with)], with) {
	case 0:
		return op == expr.CmpOpEq || op == expr.CmpOpLte || op == expr.CmpOpGte, true
	case -1:
		return op == expr.CmpOpNeq || op == expr.CmpOpLte || op == expr.CmpOpLt, true
	}
	return op == expr.CmpOpNeq || op == expr.CmpOpGte || op == expr.CmpOpGt, true
}

// find returns the element or the start of the interval that contains a value, or nil.
func find(set []nftables.SetElement, value []byte) (found *nftables.SetElement, known bool) {
	intervals := false
	for i, e := range set {
		if len(e.Key) != len(value) { // a concatenation, or an unknown value
			return nil, false
		}
		intervals = intervals || e.IntervalEnd
		closer := found == nil || bytes.Compare(e.Key, found.Key) > 0 || bytes.Equal(e.Key, found.Key) && found.IntervalEnd
		if closer && bytes.Compare(e.Key, value) <= 0 {
			found = &set[i]
		}
	}
	if found == nil || found.IntervalEnd || !intervals && !bytes.Equal(found.Key, value) {
		return nil, true
	}
	return found, true
}

// mappedVerdict decodes an element of a verdict map, which the nftables library returns as the netlink
// attributes NFTA_VERDICT_CODE and NFTA_VERDICT_CHAIN. An unknown element accepts.
func mappedVerdict(e *nftables.SetElement) expr.Verdict {
	const code, chain = 4, 12 // the offsets of the attributes' values
	if e == nil || len(e.Val) < code+4 {
		return expr.Verdict{Kind: expr.VerdictAccept}
	}
	return expr.Verdict{
		Kind:  expr.VerdictKind(int32(binary.BigEndian.Uint32(e.Val[code:]))),
		Chain: unix.ByteSliceToString(e.Val[min(chain, len(e.Val)):]),
	}
}

// load executes an expression that writes a register, and reports whether it is supported.
func (p probe) load(e expr.Any, registers map[uint32][]byte) bool {
	switch e := e.(type) {
	case *expr.Meta:
		registers[e.Register] = p.meta(e.Key)
	case *expr.Ct:
		registers[e.Register] = p.conntrack(e.Key)
	case *expr.Payload:
		registers[e.DestRegister] = p.payload(e)
	case *expr.Bitwise:
		var result []byte
		if value := registers[e.SourceRegister]; len(value) >= len(e.Mask) && len(e.Xor) == len(e.Mask) {
			for i := range e.Mask {
				result = append(result, value[i]&e.Mask[i]^e.Xor[i])
			}
		}
		registers[e.DestRegister] = result
	default:
		clear(registers)
		return false
	}
	return true
}

func (p probe) meta(key expr.MetaKey) []byte {
	device := p.in
	if key == expr.MetaKeyOIFNAME || key == expr.MetaKeyOIF {
		device = p.out
	}
	switch key {
	case expr.MetaKeyIIFNAME, expr.MetaKeyOIFNAME:
		name := make([]byte, unix.IFNAMSIZ)
		copy(name, device)
		return name
	case expr.MetaKeyIIF, expr.MetaKeyOIF:
		index := 0
		if l, err := netlink.LinkByName(device); err == nil {
			index = l.Attrs().Index
		}
		return binary.NativeEndian.AppendUint32(nil, uint32(index))
	case expr.MetaKeyNFPROTO:
		return []byte{byte(p.family())}
	case expr.MetaKeyL4PROTO:
		return []byte{p.protocol}
	}
	return nil
}

func (p probe) conntrack(key expr.CtKey) []byte {
	switch {
	case key == expr.CtKeySTATE && p.established:
		return binary.NativeEndian.AppendUint32(nil, expr.CtStateBitESTABLISHED)
	case key == expr.CtKeySTATE:
		return binary.NativeEndian.AppendUint32(nil, expr.CtStateBitNEW)
	case key == expr.CtKeySTATUS && !p.established:
		return make([]byte, 4)
	}
	return nil
}

// payload returns a header field or a prefix of it, or nil if the probe does not define the field.
func (p probe) payload(e *expr.Payload) []byte {
	var fields map[uint32][]byte // by offset
	switch {
	case e.Base == expr.PayloadBaseTransportHeader:
		fields = map[uint32][]byte{2: binary.BigEndian.AppendUint16(nil, p.port)}
	case e.Base == expr.PayloadBaseNetworkHeader && p.to.Is4():
		fields = map[uint32][]byte{9: {p.protocol}, 12: p.from.AsSlice(), 16: p.to.AsSlice()}
	case e.Base == expr.PayloadBaseNetworkHeader:
		fields = map[uint32][]byte{6: {p.protocol}, 8: p.from.AsSlice(), 24: p.to.AsSlice()}
	}
	if field := fields[e.Offset]; int(e.Len) <= len(field) {
		return field[:e.Len]
	}
	return nil
}
