// Package stream implements the checksummed format in which a volume snapshot is transferred,
// either in full or as an increment over an earlier snapshot. Transports and volume records are
// handled elsewhere (internal/rpc).
//
// A stream consists of a header, records in offset order, and an end record. Integers are
// little-endian. A reader rejects the whole stream on any deviation from the format. Records
// returned before the end may belong to a damaged stream, so a caller that applies them must be
// able to roll them back, or must read the stream twice.
//
//	header   8  magic "ARGONST1"
//	         4  header length in bytes, including the checksum
//	         4  flags; 0. Bits 0 and 1 are reserved for encryption and compression
//	        32  cluster ID
//	        32  volume ID
//	        64  volume name
//	         8  volume size at the snapshot, in bytes
//	         4  snapshot ID
//	         4  base snapshot ID; 0 for a full stream
//	         8  snapshot generation
//	         8  base snapshot generation
//	        64  snapshot name
//	        64  base snapshot name
//	         8  snapshot time, in seconds since 1970
//	            fields added by later versions
//	         4  CRC-32C of all preceding header bytes
//
//	record   1  kind: 1 data, 2 zeros, 3 end
//	         3  flags; 0
//	         4  payload length in bytes
//	         8  offset in the volume
//	         8  length of the volume range in bytes
//	         4  0
//	         4  CRC-32C of the preceding 28 bytes and the payload
//
// A data record's payload is the content of its range, at most 1 MiB. A zeros record has no
// payload. Ranges without a record are the same as in the base snapshot, or zeros in a full stream.
// The end record's offset is the volume size, its length is the number of preceding records, and
// its payload is the SHA-256 of everything before it. No data may follow it.
package stream

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/argon-cluster/argon/internal/volume"
)

const (
	magic = "ARGONST1"
	// headerSize is the header length that this version writes. Later versions may write longer
	// headers.
	headerSize       = 8 + 4 + 4 + 32 + 32 + 64 + 8 + 4 + 4 + 8 + 8 + 64 + 64 + 8 + 4
	maxHeader        = 64 << 10
	recordHeaderSize = 32
	sumSize          = 32
	// MaxData is the maximum payload of a data record, in bytes.
	MaxData = 1 << 20
)

const (
	kindData = iota + 1
	kindZeros
	kindEnd
)

// ErrDamaged means that bytes of the stream were changed, removed or added.
var ErrDamaged = errors.New("snapshot stream is damaged")

// ErrUnknown means that the stream uses features of a newer version of argon.
var ErrUnknown = errors.New("snapshot stream requires a newer version of argon")

var table = crc32.MakeTable(crc32.Castagnoli)

// Point identifies a snapshot in a stream's header.
type Point struct {
	ID         uint32
	Generation uint64
	Name       string
}

// Header describes the content of a stream.
type Header struct {
	ClusterID  string
	VolumeID   string
	VolumeName string
	// Size is the volume's size at the snapshot, in bytes.
	Size     int64
	Snapshot Point
	// Base is the snapshot that an incremental stream applies to. Its ID is 0 in a full stream.
	Base Point
	// Taken is the time of the snapshot, in seconds since 1970.
	Taken int64
}

// Whole reports whether the stream is full rather than incremental.
func (h Header) Whole() bool { return h.Base.ID == 0 }

// check rejects a header that would change if it were encoded and decoded again.
func (h Header) check() error {
	for _, t := range []struct {
		text  string
		width int
	}{{h.ClusterID, 32}, {h.VolumeID, 32}, {h.VolumeName, 64}, {h.Snapshot.Name, 64}, {h.Base.Name, 64}} {
		if len(t.text) > t.width || !utf8.ValidString(t.text) || strings.ContainsFunc(t.text, unicode.IsControl) {
			return fmt.Errorf("invalid name %q", t.text)
		}
	}
	switch {
	case !volume.ValidSize(uint64(h.Size)):
		return fmt.Errorf("invalid volume size %d", h.Size)
	case h.Snapshot.ID == 0 || h.VolumeID == "":
		return errors.New("missing snapshot or volume ID")
	case h.Whole() && h.Base != Point{}, !h.Whole() && h.Base.ID >= h.Snapshot.ID, h.Base.Generation > h.Snapshot.Generation:
		return errors.New("base snapshot does not precede the snapshot")
	}
	return nil
}

func (h Header) marshal() []byte {
	b := make([]byte, 0, headerSize)
	text := func(s string, room int) { b = append(b, append([]byte(s), make([]byte, room-len(s))...)...) }
	le := binary.LittleEndian
	b = append(b, magic...)
	b = le.AppendUint32(b, headerSize)
	b = le.AppendUint32(b, 0)
	text(h.ClusterID, 32)
	text(h.VolumeID, 32)
	text(h.VolumeName, 64)
	b = le.AppendUint64(b, uint64(h.Size))
	b = le.AppendUint32(b, h.Snapshot.ID)
	b = le.AppendUint32(b, h.Base.ID)
	b = le.AppendUint64(b, h.Snapshot.Generation)
	b = le.AppendUint64(b, h.Base.Generation)
	text(h.Snapshot.Name, 64)
	text(h.Base.Name, 64)
	b = le.AppendUint64(b, uint64(h.Taken))
	return le.AppendUint32(b, crc32.Checksum(b, table))
}

// parseHeader parses a header whose length has already been validated.
func parseHeader(b []byte) (Header, error) {
	le := binary.LittleEndian
	if end := len(b) - 4; crc32.Checksum(b[:end], table) != le.Uint32(b[end:]) {
		return Header{}, fmt.Errorf("%w: header checksum mismatch", ErrDamaged)
	}
	if flags := le.Uint32(b[12:]); flags != 0 {
		return Header{}, fmt.Errorf("%w: flags %#x", ErrUnknown, flags)
	}
	at := 16
	text := func(room int) string {
		at += room
		return strings.TrimRight(string(b[at-room:at]), "\x00")
	}
	u32 := func() uint32 { at += 4; return le.Uint32(b[at-4:]) }
	u64 := func() uint64 { at += 8; return le.Uint64(b[at-8:]) }
	var h Header
	h.ClusterID, h.VolumeID, h.VolumeName = text(32), text(32), text(64)
	h.Size = int64(u64())
	h.Snapshot.ID, h.Base.ID = u32(), u32()
	h.Snapshot.Generation, h.Base.Generation = u64(), u64()
	h.Snapshot.Name, h.Base.Name = text(64), text(64)
	h.Taken = int64(u64())
	if err := h.check(); err != nil {
		return Header{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return h, nil
}

// HasMagic reports whether head starts with the stream magic number.
func HasMagic(head []byte) bool { return strings.HasPrefix(string(head), magic) }

// recordHeader is the fixed-size part of a record.
type recordHeader struct {
	kind       byte
	payloadLen uint32
	off, len   int64
}

func (h recordHeader) marshal(b *[recordHeaderSize]byte, payload []byte) {
	le := binary.LittleEndian
	*b = [recordHeaderSize]byte{0: h.kind}
	le.PutUint32(b[4:], h.payloadLen)
	le.PutUint64(b[8:], uint64(h.off))
	le.PutUint64(b[16:], uint64(h.len))
	le.PutUint32(b[28:], crc32.Update(crc32.Checksum(b[:28], table), table, payload))
}

func parseRecordHeader(b *[recordHeaderSize]byte) (recordHeader, error) {
	le := binary.LittleEndian
	h := recordHeader{kind: b[0], payloadLen: le.Uint32(b[4:]), off: int64(le.Uint64(b[8:])), len: int64(le.Uint64(b[16:]))}
	if b[1]|b[2]|b[3] != 0 || le.Uint32(b[24:]) != 0 {
		return h, fmt.Errorf("%w: reserved record fields are not zero", ErrDamaged)
	}
	return h, nil
}
