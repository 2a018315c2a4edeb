// Package wire is what a holder and a replica say to each other: the message, which is
// the same for a replica on the holder's own server, and its frame on a connection
// between servers (port 7441).
//
// What lives here: messages, answers, their encoding. What must not: any rule of the
// protocol (mirror/, replica/), connections and their keys.
//
// A connection begins with one Hello; its answer reports whether the replica is
// sealed. After that requests are pipelined, and answered in any order. All
// numbers are little endian. A frame is a header of HeaderSize bytes and a
// payload:
//
//	 0  magic      u32
//	 4  verb       u8
//	 5  flags      u8   bit 0: FUA
//	 6  status     u16  0 in requests
//	 8  id         u64  the answer has the request's
//	16  offset     u64
//	24  length     u64  of the range, in bytes; BeginSync, Resize: the volume's size
//	32  generation u64  of a change; Changed: since which; status Sealed: the epoch
//	40  base       u64  of BeginSync; Hello: the session to join, and in the answer the session
//	48  snapshot   u32
//	52  payload    u32  how many bytes follow
//	56  crc32c     u32  of the 56 bytes before
//
// The payload has no checksum of its own: TLS has authenticated it.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/argon-cluster/argon/internal/volume"
)

// Protocol is the ALPN name.
const Protocol = "argon-replica/4"

// HeaderSize is in bytes.
const HeaderSize = 60

// sumAt is where a header's checksum is.
const sumAt = HeaderSize - 4

// MaxHello bounds a Hello's payload, in bytes; every other payload is at most
// volume.MaxRequest.
const MaxHello = 4096

const magic = 0x34525241 // "ARR4"

// Grain is what a bit of the answer to Changed stands for, and a Sum, in bytes.
const Grain = 1 << 20

// BitBytes is how many bytes hold a bit for each grain of n bytes.
func BitBytes(n, grain int64) int64 {
	bits := n / grain // not rounded up by adding: n may be the largest there is
	if n%grain != 0 {
		bits++
	}
	return (bits + 7) / 8
}

// Header is a frame without its payload.
type Header struct {
	Verb       Verb
	FUA        bool
	Status     Status
	ID         uint64
	Off        int64
	Len        int64
	Generation uint64
	Base       uint64
	Snapshot   uint32
	Payload    uint32
}

// HeaderOf is the header of a message, whose payload is the message's data if that goes
// with it.
func HeaderOf(m *Message, id uint64) Header {
	h := Header{
		Verb: m.Verb, FUA: m.FUA, ID: id, Off: m.Off, Len: m.Len,
		Generation: m.Generation, Base: m.Base, Snapshot: m.Snapshot,
	}
	if m.Verb.Carries() {
		h.Payload = uint32(len(m.Data))
	}
	return h
}

// Message is what the header asks, with this data.
func (h Header) Message(data []byte) Message {
	return Message{
		Verb: h.Verb, FUA: h.FUA, Off: h.Off, Len: h.Len, Data: data,
		Generation: h.Generation, Base: h.Base, Snapshot: h.Snapshot,
	}
}

// AnswerBytes is how long the answer's payload is that fills the message's data.
func (h Header) AnswerBytes() int64 {
	switch h.Verb {
	case Read, ReadVerified:
		return h.Len
	case Changed:
		return BitBytes(h.Len, Grain)
	case Sums:
		return SumBytes(h.Len)
	}
	return 0
}

// ErrFrame: what arrived is no frame; the connection is of no use any more.
var ErrFrame = errors.New("not a frame of the replica protocol")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Put writes the header to b, which has at least HeaderSize bytes.
func (h Header) Put(b []byte) {
	binary.LittleEndian.PutUint32(b, magic)
	b[4], b[5] = byte(h.Verb), 0
	if h.FUA {
		b[5] = 1
	}
	binary.LittleEndian.PutUint16(b[6:], uint16(h.Status))
	binary.LittleEndian.PutUint64(b[8:], h.ID)
	binary.LittleEndian.PutUint64(b[16:], uint64(h.Off))
	binary.LittleEndian.PutUint64(b[24:], uint64(h.Len))
	binary.LittleEndian.PutUint64(b[32:], h.Generation)
	binary.LittleEndian.PutUint64(b[40:], h.Base)
	binary.LittleEndian.PutUint32(b[48:], h.Snapshot)
	binary.LittleEndian.PutUint32(b[52:], h.Payload)
	binary.LittleEndian.PutUint32(b[sumAt:], crc32.Checksum(b[:sumAt], castagnoli))
}

// ParseHeader reads a header. ErrFrame if it is none, or asks for more than
// may be.
func ParseHeader(b []byte) (Header, error) {
	if len(b) < HeaderSize || binary.LittleEndian.Uint32(b) != magic ||
		crc32.Checksum(b[:sumAt], castagnoli) != binary.LittleEndian.Uint32(b[sumAt:]) {
		return Header{}, ErrFrame
	}
	h := Header{
		Verb:       Verb(b[4]),
		FUA:        b[5]&1 != 0,
		Status:     Status(binary.LittleEndian.Uint16(b[6:])),
		ID:         binary.LittleEndian.Uint64(b[8:]),
		Off:        int64(binary.LittleEndian.Uint64(b[16:])),
		Len:        int64(binary.LittleEndian.Uint64(b[24:])),
		Generation: binary.LittleEndian.Uint64(b[32:]),
		Base:       binary.LittleEndian.Uint64(b[40:]),
		Snapshot:   binary.LittleEndian.Uint32(b[48:]),
		Payload:    binary.LittleEndian.Uint32(b[52:]),
	}
	limit := uint32(volume.MaxRequest)
	if h.Verb == Hello {
		limit = MaxHello
	}
	if h.Verb < Hello || h.Verb > lastVerb || h.Status > lastStatus || b[5]&^1 != 0 || h.Payload > limit || h.Off < 0 || h.Len < 0 {
		return Header{}, fmt.Errorf("verb %d, status %d, %d bytes at %d, payload of %d: %w", b[4], h.Status, h.Len, h.Off, h.Payload, ErrFrame)
	}
	return h, nil
}

// ReadHeader reads a header from a stream. buf has HeaderSize bytes.
func ReadHeader(r io.Reader, buf []byte) (Header, error) {
	if _, err := io.ReadFull(r, buf[:HeaderSize]); err != nil {
		return Header{}, err
	}
	return ParseHeader(buf)
}

// Greeting is a Hello's payload.
type Greeting struct {
	ClusterID, VolumeID string
	ReplicaID           uint32
	Epoch               uint64
}

// Marshal makes the payload. Ids longer than 255 bytes are cut.
func (g Greeting) Marshal() []byte {
	b := appendText(nil, g.ClusterID)
	b = appendText(b, g.VolumeID)
	b = binary.LittleEndian.AppendUint32(b, g.ReplicaID)
	return binary.LittleEndian.AppendUint64(b, g.Epoch)
}

func appendText(b []byte, s string) []byte {
	s = s[:min(len(s), 255)]
	return append(append(b, byte(len(s))), s...)
}

// ParseGreeting reads the payload of a Hello.
func ParseGreeting(b []byte) (g Greeting, err error) {
	if g.ClusterID, b, err = cutText(b); err != nil {
		return g, err
	}
	if g.VolumeID, b, err = cutText(b); err != nil {
		return g, err
	}
	if len(b) != 12 {
		return g, fmt.Errorf("hello: %w", ErrFrame)
	}
	g.ReplicaID = binary.LittleEndian.Uint32(b)
	g.Epoch = binary.LittleEndian.Uint64(b[4:])
	return g, nil
}

func cutText(b []byte) (string, []byte, error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return "", nil, fmt.Errorf("hello: %w", ErrFrame)
	}
	end := 1 + int(b[0])
	return string(b[1:end]), b[end:], nil
}

// infoSize is in bytes.
const infoSize = 10

// Marshal makes the payload.
func (i Info) Marshal() []byte {
	b := append(binary.LittleEndian.AppendUint64(nil, i.Incarnation), byte(i.Health), 0)
	if i.Emptied {
		b[9] = 1
	}
	return b
}

// ParseInfo reads the payload.
func ParseInfo(b []byte) (Info, error) {
	if len(b) != infoSize || b[9] > 1 || Health(b[8]) < Good || Health(b[8]) > Failed {
		return Info{}, fmt.Errorf("info: %w", ErrFrame)
	}
	return Info{Incarnation: binary.LittleEndian.Uint64(b), Health: Health(b[8]), Emptied: b[9] == 1}, nil
}
