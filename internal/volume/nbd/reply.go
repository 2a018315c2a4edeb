package nbd

import (
	"encoding/binary"
	"strings"

	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// maxMessage is the maximum length in bytes of an error message sent to the client.
const maxMessage = 256

// reply is the response to a request.
type reply struct {
	cookie  uint64
	cmd     proto.Command
	off     int64
	payload int // payload is the number of bytes that follow the header.
	errno   proto.Errno
	message string // message is the human-readable text of an error.
}

// appendReply appends a reply without its payload. If structured replies were negotiated, reads and
// errors use a chunk. Other commands use the shorter simple reply, which the protocol still allows.
func appendReply(b []byte, structured bool, r reply) []byte {
	switch {
	case !structured:
		return appendSimple(b, r)
	case r.errno != 0:
		message := sanitizeMessage(r.message)
		b = appendChunk(b, proto.ReplyError, r.cookie, 6+len(message))
		b = binary.BigEndian.AppendUint32(b, uint32(r.errno))
		b = binary.BigEndian.AppendUint16(b, uint16(len(message)))
		return append(b, message...)
	case r.cmd == proto.CmdBlockStatus:
		return appendChunk(b, proto.ReplyBlockStatus, r.cookie, r.payload)
	case r.cmd == proto.CmdRead && r.payload == 0:
		return appendChunk(b, proto.ReplyNone, r.cookie, 0)
	case r.cmd == proto.CmdRead:
		b = appendChunk(b, proto.ReplyOffsetData, r.cookie, 8+r.payload)
		return binary.BigEndian.AppendUint64(b, uint64(r.off))
	}
	return appendSimple(b, r)
}

// sanitizeMessage truncates a message and makes it valid UTF-8 without NUL bytes, as clients
// require.
func sanitizeMessage(message string) string {
	message = message[:min(len(message), maxMessage)]
	return strings.ReplaceAll(strings.ToValidUTF8(message, ""), "\x00", "")
}

func appendSimple(b []byte, r reply) []byte {
	b = binary.BigEndian.AppendUint32(b, proto.SimpleReplyMagic)
	b = binary.BigEndian.AppendUint32(b, uint32(r.errno))
	return binary.BigEndian.AppendUint64(b, r.cookie)
}

// appendChunk appends the header of a reply's only chunk.
func appendChunk(b []byte, typ uint16, cookie uint64, length int) []byte {
	b = binary.BigEndian.AppendUint32(b, proto.StructuredReplyMagic)
	b = binary.BigEndian.AppendUint16(b, proto.ReplyFlagDone)
	b = binary.BigEndian.AppendUint16(b, typ)
	b = binary.BigEndian.AppendUint64(b, cookie)
	return binary.BigEndian.AppendUint32(b, uint32(length))
}
