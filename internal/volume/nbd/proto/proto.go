// Package proto defines the NBD protocol constants and the request header that the server (nbd) and
// the client (nbdclient) share. It contains no behaviour, so that each side implements the
// specification independently.
//
// The names follow the "Values" section of doc/proto.md at
// https://github.com/NetworkBlockDevice/nbd, without the NBD_ prefix. All numbers are big-endian on
// the wire.
package proto

import "encoding/binary"

// Magic numbers.
const (
	InitMagic            uint64 = 0x4e42444d41474943 // "NBDMAGIC"
	OptionMagic          uint64 = 0x49484156454F5054 // "IHAVEOPT"
	OptionReplyMagic     uint64 = 0x3e889045565a9
	RequestMagic         uint32 = 0x25609513
	SimpleReplyMagic     uint32 = 0x67446698
	StructuredReplyMagic uint32 = 0x668e33ef
)

// Handshake flags of the server (16 bits) and the client (32 bits).
const (
	FlagFixedNewstyle = 1 << 0
	FlagNoZeroes      = 1 << 1
)

// ExportNamePadding is the number of zero bytes that follow the reply to OptExportName, unless both
// sides set FlagNoZeroes.
const ExportNamePadding = 124

// MaxString is the maximum length of a string in bytes.
const MaxString = 4096

// Transmission flags.
const (
	FlagHasFlags        uint16 = 1 << 0
	FlagSendFlush       uint16 = 1 << 2
	FlagSendFUA         uint16 = 1 << 3
	FlagSendTrim        uint16 = 1 << 5
	FlagSendWriteZeroes uint16 = 1 << 6
	FlagSendDF          uint16 = 1 << 7
	FlagCanMultiConn    uint16 = 1 << 8
	FlagSendFastZero    uint16 = 1 << 11
)

// Option is a client's request in the handshake phase.
type Option uint32

// The options.
const (
	OptExportName      Option = 1
	OptAbort           Option = 2
	OptList            Option = 3
	OptStartTLS        Option = 5
	OptInfo            Option = 6
	OptGo              Option = 7
	OptStructuredReply Option = 8
	OptListMetaContext Option = 9
	OptSetMetaContext  Option = 10
)

// OptionReply is the type of a reply to an option.
type OptionReply uint32

// The option reply types. Types with bit 31 set are errors.
const (
	RepAck         OptionReply = 1
	RepServer      OptionReply = 2
	RepInfo        OptionReply = 3
	RepMetaContext OptionReply = 4
	RepErrUnsup    OptionReply = 1<<31 + 1
	RepErrInvalid  OptionReply = 1<<31 + 3
	RepErrUnknown  OptionReply = 1<<31 + 6
	RepErrShutdown OptionReply = 1<<31 + 7
	RepErrTooBig   OptionReply = 1<<31 + 9
)

// IsError reports whether the option failed.
func (r OptionReply) IsError() bool { return r&(1<<31) != 0 }

// Kinds of information in RepInfo.
const (
	InfoExport    uint16 = 0
	InfoName      uint16 = 1
	InfoBlockSize uint16 = 3
)

// Command is a client's request in the transmission phase.
type Command uint16

// The commands.
const (
	CmdRead        Command = 0
	CmdWrite       Command = 1
	CmdDisc        Command = 2
	CmdFlush       Command = 3
	CmdTrim        Command = 4
	CmdCache       Command = 5
	CmdWriteZeroes Command = 6
	CmdBlockStatus Command = 7
)

// CommandFlags modify a command.
type CommandFlags uint16

// The command flags.
const (
	CmdFlagFUA      CommandFlags = 1 << 0
	CmdFlagNoHole   CommandFlags = 1 << 1
	CmdFlagDF       CommandFlags = 1 << 2
	CmdFlagReqOne   CommandFlags = 1 << 3
	CmdFlagFastZero CommandFlags = 1 << 4
)

// ReplyFlagDone marks the last chunk of a structured reply.
const ReplyFlagDone uint16 = 1 << 0

// The chunk types. Types with bit 15 set are errors.
const (
	ReplyNone        uint16 = 0
	ReplyOffsetData  uint16 = 1
	ReplyOffsetHole  uint16 = 2
	ReplyBlockStatus uint16 = 5
	ReplyError       uint16 = 1<<15 + 1
	ReplyErrorOffset uint16 = 1<<15 + 2
)

// Flags of an extent in the context base:allocation.
const (
	StateHole uint32 = 1 << 0
	StateZero uint32 = 1 << 1
)

// BaseAllocation is the metadata context that reports allocation status.
const BaseAllocation = "base:allocation"

// Errno is the error in a reply; 0 is success.
type Errno uint32

// The error codes, from "Error values" in the specification.
const (
	EIO       Errno = 5
	EINVAL    Errno = 22
	ENOSPC    Errno = 28
	EOVERFLOW Errno = 75
	ENOTSUP   Errno = 95
	ESHUTDOWN Errno = 108
)

// Sizes of headers, in bytes.
const (
	OptionSize          = 16
	OptionReplySize     = 20
	RequestSize         = 28
	SimpleReplySize     = 16
	StructuredReplySize = 20
)

// Request is the header of a request, without its magic number.
type Request struct {
	Flags   CommandFlags
	Command Command
	Cookie  uint64
	Off     uint64
	Len     uint32
}

// ParseRequest parses a header of RequestSize bytes, and reports whether it starts with the request
// magic.
func ParseRequest(b []byte) (Request, bool) {
	_ = b[RequestSize-1]
	return Request{
		Flags:   CommandFlags(binary.BigEndian.Uint16(b[4:])),
		Command: Command(binary.BigEndian.Uint16(b[6:])),
		Cookie:  binary.BigEndian.Uint64(b[8:]),
		Off:     binary.BigEndian.Uint64(b[16:]),
		Len:     binary.BigEndian.Uint32(b[24:]),
	}, binary.BigEndian.Uint32(b) == RequestMagic
}

// Append appends the header with its magic number.
func (r Request) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, RequestMagic)
	b = binary.BigEndian.AppendUint16(b, uint16(r.Flags))
	b = binary.BigEndian.AppendUint16(b, uint16(r.Command))
	b = binary.BigEndian.AppendUint64(b, r.Cookie)
	b = binary.BigEndian.AppendUint64(b, r.Off)
	return binary.BigEndian.AppendUint32(b, r.Len)
}
