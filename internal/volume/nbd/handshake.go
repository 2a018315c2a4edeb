package nbd

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// preferredBlock is the preferred block size in bytes. Smaller requests cost as much as one of this
// size.
const preferredBlock = 4096

// maxOption is the maximum size in bytes of an option that is parsed. It fits the longest export
// name together with context queries.
const maxOption = 64 << 10

// errAborted means that the client aborted the handshake as the protocol permits.
var errAborted = errors.New("client aborted the handshake")

// negotiator runs the server side of one fixed newstyle handshake; see the section "Handshake" of
// the specification.
type negotiator struct {
	r      *bufio.Reader
	w      io.Writer
	export string
	device volume.Device
	// stopping reports whether the server has stopped accepting clients.
	stopping func() bool

	noZeroes bool
	session  session
	// contextsOf is the export name that the client gave when it selected NBD metadata contexts.
	contextsOf string
	reply      []byte
}

// run returns the negotiated session once the client has chosen the export. Any error other than
// errAborted means that the client violated the protocol or disconnected.
func (h *negotiator) run() (session, error) {
	if err := h.greet(); err != nil {
		return session{}, err
	}
	for {
		opt, data, err := h.next()
		if err != nil {
			return session{}, err
		}
		chosen, err := h.handleOption(opt, data)
		if err != nil || chosen {
			return h.session, err
		}
	}
}

func (h *negotiator) greet() error {
	const ours = proto.FlagFixedNewstyle | proto.FlagNoZeroes
	b := binary.BigEndian.AppendUint64(nil, proto.InitMagic)
	b = binary.BigEndian.AppendUint64(b, proto.OptionMagic)
	b = binary.BigEndian.AppendUint16(b, ours)
	if _, err := h.w.Write(b); err != nil {
		return fmt.Errorf("send greeting: %w", err)
	}
	var flags [4]byte
	if _, err := io.ReadFull(h.r, flags[:]); err != nil {
		return fmt.Errorf("read client flags: %w", err)
	}
	theirs := binary.BigEndian.Uint32(flags[:])
	if theirs&^uint32(ours) != 0 {
		return fmt.Errorf("unknown client flags %#x", theirs)
	}
	h.noZeroes = theirs&proto.FlagNoZeroes != 0
	return nil
}

// next reads an option. The data is nil if the option is longer than maxOption.
func (h *negotiator) next() (proto.Option, []byte, error) {
	var head [proto.OptionSize]byte
	if _, err := io.ReadFull(h.r, head[:]); err != nil {
		return 0, nil, fmt.Errorf("read option: %w", err)
	}
	if magic := binary.BigEndian.Uint64(head[:]); magic != proto.OptionMagic {
		return 0, nil, fmt.Errorf("invalid option magic %#x", magic)
	}
	opt := proto.Option(binary.BigEndian.Uint32(head[8:]))
	length := binary.BigEndian.Uint32(head[12:])
	if length > maxOption {
		if _, err := io.CopyN(io.Discard, h.r, int64(length)); err != nil {
			return 0, nil, fmt.Errorf("skip option %d of %d bytes: %w", opt, length, err)
		}
		return opt, nil, nil
	}
	data := make([]byte, length)
	if _, err := io.ReadFull(h.r, data); err != nil {
		return 0, nil, fmt.Errorf("read option %d of %d bytes: %w", opt, length, err)
	}
	return opt, data, nil
}

// handleOption replies to one option and reports whether the transmission phase starts.
func (h *negotiator) handleOption(opt proto.Option, data []byte) (bool, error) {
	h.reply = h.reply[:0]
	chosen := false
	switch {
	case opt == proto.OptExportName:
		return true, h.exportName(data)
	case opt == proto.OptAbort:
		h.add(opt, proto.RepAck, nil)
	case h.stopping():
		h.fail(opt, proto.RepErrShutdown, "server is shutting down")
	case data == nil:
		h.fail(opt, proto.RepErrTooBig, "option is too long")
	case opt == proto.OptList:
		h.list(opt, data)
	case opt == proto.OptInfo:
		h.info(opt, data)
	case opt == proto.OptGo:
		chosen = h.info(opt, data)
	case opt == proto.OptStructuredReply:
		h.structuredReply(opt, data)
	case h.supportsExtents() && opt == proto.OptListMetaContext:
		h.listContexts(opt, data)
	case h.supportsExtents() && opt == proto.OptSetMetaContext:
		h.setContexts(opt, data)
	default:
		h.fail(opt, proto.RepErrUnsup, "option is not supported")
	}
	if _, err := h.w.Write(h.reply); err != nil {
		return false, fmt.Errorf("reply to option %d: %w", opt, err)
	}
	if opt == proto.OptAbort {
		return false, errAborted
	}
	return chosen, nil
}

// add queues a reply. The replies to an option are sent together.
func (h *negotiator) add(opt proto.Option, typ proto.OptionReply, data []byte) {
	h.reply = binary.BigEndian.AppendUint64(h.reply, proto.OptionReplyMagic)
	h.reply = binary.BigEndian.AppendUint32(h.reply, uint32(opt))
	h.reply = binary.BigEndian.AppendUint32(h.reply, uint32(typ))
	h.reply = binary.BigEndian.AppendUint32(h.reply, uint32(len(data)))
	h.reply = append(h.reply, data...)
}

func (h *negotiator) fail(opt proto.Option, typ proto.OptionReply, why string) {
	h.add(opt, typ, []byte(why))
}

func (h *negotiator) serves(export string) bool { return export == "" || export == h.export }

// choose selects the export for the transmission phase. If the client gave a different export name
// when it selected metadata contexts, that selection is discarded.
func (h *negotiator) choose(export string) {
	h.session.allocation = h.session.allocation && h.contextsOf == export
}

func (h *negotiator) supportsExtents() bool {
	_, ok := h.device.(Extents)
	return ok
}

// exportName handles OptExportName, which can only be refused by closing the connection.
func (h *negotiator) exportName(data []byte) error {
	if data == nil || !h.serves(string(data)) || h.stopping() {
		return fmt.Errorf("unknown export %.100q", data)
	}
	h.choose(string(data))
	b := binary.BigEndian.AppendUint64(nil, uint64(h.device.Size()))
	b = binary.BigEndian.AppendUint16(b, h.flags())
	if !h.noZeroes {
		b = append(b, make([]byte, proto.ExportNamePadding)...)
	}
	if _, err := h.w.Write(b); err != nil {
		return fmt.Errorf("reply to export name: %w", err)
	}
	return nil
}

func (h *negotiator) list(opt proto.Option, data []byte) {
	if len(data) != 0 {
		h.fail(opt, proto.RepErrInvalid, "NBD_OPT_LIST must not have data")
		return
	}
	b := binary.BigEndian.AppendUint32(nil, uint32(len(h.export)))
	h.add(opt, proto.RepServer, append(b, h.export...))
	h.add(opt, proto.RepAck, nil)
}

// info replies to OptInfo and OptGo and reports whether the option succeeded.
func (h *negotiator) info(opt proto.Option, data []byte) bool {
	req, ok := parseInfoRequest(data)
	switch {
	case !ok:
		h.fail(opt, proto.RepErrInvalid, "malformed info request")
		return false
	case !h.serves(req.export):
		h.fail(opt, proto.RepErrUnknown, "unknown export")
		return false
	}
	b := binary.BigEndian.AppendUint16(nil, proto.InfoExport)
	b = binary.BigEndian.AppendUint64(b, uint64(h.device.Size()))
	b = binary.BigEndian.AppendUint16(b, h.flags())
	h.add(opt, proto.RepInfo, b)

	b = binary.BigEndian.AppendUint16(b[:0], proto.InfoBlockSize)
	b = binary.BigEndian.AppendUint32(b, volume.SectorSize)
	b = binary.BigEndian.AppendUint32(b, preferredBlock)
	b = binary.BigEndian.AppendUint32(b, volume.MaxRequest)
	h.add(opt, proto.RepInfo, b)

	if slices.Contains(req.wanted, proto.InfoName) {
		b = binary.BigEndian.AppendUint16(b[:0], proto.InfoName)
		h.add(opt, proto.RepInfo, append(b, h.export...))
	}
	h.add(opt, proto.RepAck, nil)
	if opt == proto.OptGo {
		h.choose(req.export)
	}
	return true
}

// flags returns the transmission flags. Multiple connections are safe, because the device has no
// per-connection cache and a flush covers all of them.
func (h *negotiator) flags() uint16 {
	flags := proto.FlagHasFlags | proto.FlagSendFlush | proto.FlagSendFUA |
		proto.FlagSendTrim | proto.FlagSendWriteZeroes | proto.FlagSendFastZero |
		proto.FlagCanMultiConn
	if h.session.structured {
		flags |= proto.FlagSendDF
	}
	return flags
}

func (h *negotiator) structuredReply(opt proto.Option, data []byte) {
	if len(data) != 0 {
		h.fail(opt, proto.RepErrInvalid, "NBD_OPT_STRUCTURED_REPLY must not have data")
		return
	}
	h.session.structured = true
	h.add(opt, proto.RepAck, nil)
}

func (h *negotiator) listContexts(opt proto.Option, data []byte) {
	lists := func(q contextQuery) bool {
		return len(q.queries) == 0 || slices.Contains(q.queries, proto.BaseAllocation) || slices.Contains(q.queries, "base:")
	}
	h.contextsFor(opt, data, lists, 0)
}

func (h *negotiator) setContexts(opt proto.Option, data []byte) {
	h.session.allocation = false
	if !h.session.structured {
		h.fail(opt, proto.RepErrInvalid, "metadata contexts require structured replies")
		return
	}
	selects := func(q contextQuery) bool {
		h.session.allocation, h.contextsOf = slices.Contains(q.queries, proto.BaseAllocation), q.export
		return h.session.allocation
	}
	h.contextsFor(opt, data, selects, allocationID)
}

// contextsFor handles an option that lists or selects NBD metadata contexts. If the client's
// queries match base:allocation, the only supported context, it replies with that context.
func (h *negotiator) contextsFor(opt proto.Option, data []byte, match func(contextQuery) bool, id uint32) {
	q, ok := parseContextQuery(data)
	switch {
	case !ok:
		h.fail(opt, proto.RepErrInvalid, "malformed metadata context query")
		return
	case !h.serves(q.export):
		h.fail(opt, proto.RepErrUnknown, "unknown export")
		return
	case match(q):
		b := binary.BigEndian.AppendUint32(nil, id)
		h.add(opt, proto.RepMetaContext, append(b, proto.BaseAllocation...))
	}
	h.add(opt, proto.RepAck, nil)
}

// infoRequest is the data of OptInfo and OptGo.
type infoRequest struct {
	export string
	wanted []uint16
}

func parseInfoRequest(data []byte) (infoRequest, bool) {
	p := parser{data: data, ok: true}
	req := infoRequest{export: p.string()}
	for n := p.uint16(); n > 0 && p.ok; n-- {
		req.wanted = append(req.wanted, p.uint16())
	}
	return req, p.finished()
}

// contextQuery is the data of OptListMetaContext and OptSetMetaContext.
type contextQuery struct {
	export  string
	queries []string
}

func parseContextQuery(data []byte) (contextQuery, bool) {
	p := parser{data: data, ok: true}
	q := contextQuery{export: p.string()}
	for n := p.uint32(); n > 0 && p.ok; n-- {
		query := p.string()
		if !strings.Contains(query, ":") {
			return q, false
		}
		q.queries = append(q.queries, query)
	}
	return q, p.finished()
}

// parser decodes an option's data. Once the data runs out, ok is false and all further reads return
// zero values.
type parser struct {
	data []byte
	ok   bool
}

func (p *parser) take(n int) []byte {
	if !p.ok || n > len(p.data) {
		p.ok = false
		return nil
	}
	b := p.data[:n]
	p.data = p.data[n:]
	return b
}

func (p *parser) uint16() uint16 {
	if b := p.take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (p *parser) uint32() uint32 {
	if b := p.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

// string reads a string that is prefixed with its 32-bit length.
func (p *parser) string() string {
	n := p.uint32()
	if n > proto.MaxString {
		p.ok = false
		return ""
	}
	return string(p.take(int(n)))
}

func (p *parser) finished() bool { return p.ok && len(p.data) == 0 }
