// Package wire defines the messages between a primary and a replica, and their framing on a
// connection between servers (port 7441). A replica on the primary's own server uses the same
// messages.
//
// The package contains only requests, responses and their encoding. The protocol's rules are in
// packages mirror and replica, and connections and their keys are handled elsewhere.
//
// A connection starts with one Hello, whose response reports whether the replica is sealed. After
// that, requests are pipelined and may be answered in any order. All integers are little-endian. A
// frame is a header of HeaderSize bytes followed by a payload:
//
//	 0  magic      u32
//	 4  verb       u8
//	 5  flags      u8   bit 0: FUA
//	 6  status     u16  0 in requests
//	 8  id         u64  a response echoes the request's ID
//	16  offset     u64
//	24  length     u64  range length in bytes; BeginSync, Resize: volume size
//	32  generation u64  of a write; Changed: starting generation; status Sealed: epoch; Hello response: Info.Promised in ns
//	40  base       u64  BeginSync: base generation; Hello: session to join, or in the response the session; Promise: duration in ns
//	48  snapshot   u32
//	52  payload    u32  payload length in bytes
//	56  crc32c     u32  checksum of the preceding 56 bytes
//
// The payload has no checksum of its own because TLS authenticates it.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/argon-cluster/argon/internal/volume"
)

// Protocol is the ALPN protocol name.
const Protocol = "argon-replica/4"

// PromiseProtocol is the ALPN protocol name of a connection that carries only Promise and Ping
// requests, for any number of replicas. Such a connection has no Hello.
const PromiseProtocol = "argon-promise/1"

// HeaderSize is the size of a frame header in bytes.
const HeaderSize = 60

// checksumOffset is the offset of the checksum in a header.
const checksumOffset = HeaderSize - 4

// MaxHello is the maximum size of a Hello payload in bytes. All other payloads are limited to
// volume.MaxRequest.
const MaxHello = 4096

const magic = 0x34525241 // "ARR4"

// Grain is the number of bytes covered by one bit of a Changed response, and by one Sum.
const Grain = 1 << 20

// BitBytes returns the size in bytes of a bitmap that covers a range of n bytes, with one bit per
// chunk. grain is the chunk size in bytes.
func BitBytes(n, grain int64) int64 {
	bits := n / grain // rounding up by addition could overflow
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

// HeaderOf returns the header for a message. The payload is the message's data if its verb carries
// data.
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

// Message returns the message described by the header, with the given data.
func (h Header) Message(data []byte) Message {
	return Message{
		Verb: h.Verb, FUA: h.FUA, Off: h.Off, Len: h.Len, Data: data,
		Generation: h.Generation, Base: h.Base, Snapshot: h.Snapshot,
	}
}

// ResponseBytes returns the length of the payload that the response will carry, which is read into
// the message's Data buffer.
func (h Header) ResponseBytes() int64 {
	switch h.Verb {
	case Read, Salvage:
		return h.Len
	case Changed:
		return BitBytes(h.Len, Grain)
	case Sums:
		return SumBytes(h.Len)
	}
	return 0
}

// ErrFrame indicates a malformed frame. The connection is unusable afterwards.
var ErrFrame = errors.New("malformed replica protocol frame")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Put encodes the header into b, which must hold at least HeaderSize bytes.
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
	binary.LittleEndian.PutUint32(b[checksumOffset:], crc32.Checksum(b[:checksumOffset], castagnoli))
}

// ParseHeader decodes a header. It returns ErrFrame if the header is malformed or exceeds a limit.
func ParseHeader(b []byte) (Header, error) {
	if len(b) < HeaderSize || binary.LittleEndian.Uint32(b) != magic ||
		crc32.Checksum(b[:checksumOffset], castagnoli) != binary.LittleEndian.Uint32(b[checksumOffset:]) {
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
		return Header{}, fmt.Errorf("frame type %d, status %d, length %d, offset %d, payload size %d: %w",
			b[4], h.Status, h.Len, h.Off, h.Payload, ErrFrame)
	}
	return h, nil
}

// ReadHeader reads a header from r. buf must hold HeaderSize bytes.
func ReadHeader(r io.Reader, buf []byte) (Header, error) {
	if _, err := io.ReadFull(r, buf[:HeaderSize]); err != nil {
		return Header{}, err
	}
	return ParseHeader(buf)
}

// Greeting is the payload of a Hello.
type Greeting struct {
	ClusterID, VolumeID string
	ReplicaID           uint32
	Epoch               uint64
}

// Marshal encodes the greeting. IDs longer than 255 bytes are truncated.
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

// ParseGreeting decodes the payload of a Hello.
func ParseGreeting(b []byte) (g Greeting, err error) {
	if g.ClusterID, b, err = cutText(b); err != nil {
		return g, err
	}
	if g.VolumeID, b, err = cutText(b); err != nil {
		return g, err
	}
	if len(b) != 12 {
		return g, fmt.Errorf("parse replica protocol hello: %w", ErrFrame)
	}
	g.ReplicaID = binary.LittleEndian.Uint32(b)
	g.Epoch = binary.LittleEndian.Uint64(b[4:])
	return g, nil
}

func cutText(b []byte) (string, []byte, error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return "", nil, fmt.Errorf("parse replica protocol hello: %w", ErrFrame)
	}
	end := 1 + int(b[0])
	return string(b[1:end]), b[end:], nil
}

// infoSize is the encoded size of an Info in bytes.
const infoSize = 10

// Marshal encodes i as a payload.
func (i Info) Marshal() []byte {
	b := append(binary.LittleEndian.AppendUint64(nil, i.Incarnation), byte(i.Health), 0)
	if i.Emptied {
		b[9] = 1
	}
	return b
}

// ParseInfo decodes an Info payload.
func ParseInfo(b []byte) (Info, error) {
	if len(b) != infoSize || b[9] > 1 || Health(b[8]) < Good || Health(b[8]) > Failed {
		return Info{}, fmt.Errorf("parse replica info message: %w", ErrFrame)
	}
	return Info{Incarnation: binary.LittleEndian.Uint64(b), Health: Health(b[8]), Emptied: b[9] == 1}, nil
}
