package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

const (
	version         = 1
	headerSize      = 64
	frameHeaderSize = 20
	trailerSize     = 60
	idSize          = 32

	headerMagic  = "ARGONMEM"
	frameMagic   = "FRAM"
	trailerMagic = "ENDM"

	// frameSize is the uncompressed frame size that Writer uses. maxFrameSize is the largest frame
	// size that Reader accepts from a header.
	frameSize    = 1 << 20
	maxFrameSize = 16 << 20
)

// Sentinel errors.
var (
	// ErrDamaged indicates that the stream is corrupt or incomplete.
	ErrDamaged = errors.New("damaged")
	// ErrVersion indicates that the stream was written by a newer version of argon.
	ErrVersion = errors.New("unsupported format version")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Overhead returns an upper bound on the extra volume space needed to save n bytes of memory. It
// allows for incompressible memory, device state and framing.
func Overhead(n uint64) uint64 { return n/64 + 64<<20 }

func marshalHeader(id string) ([]byte, error) {
	if len(id) > idSize {
		return nil, fmt.Errorf("checkpoint id %q is longer than %d bytes", id, idSize)
	}
	b := make([]byte, headerSize)
	copy(b, headerMagic)
	binary.LittleEndian.PutUint32(b[8:], version)
	binary.LittleEndian.PutUint32(b[12:], frameSize)
	copy(b[16:], id)
	putChecksum(b)
	return b, nil
}

// parseHeader validates the stream header and returns the maximum uncompressed frame size.
func parseHeader(b []byte, id string) (int, error) {
	switch {
	case string(b[:8]) != headerMagic:
		return 0, fmt.Errorf("memory stream header is %w: bad magic number", ErrDamaged)
	case !checksumValid(b):
		return 0, fmt.Errorf("memory stream header is %w: checksum mismatch", ErrDamaged)
	}
	if v := binary.LittleEndian.Uint32(b[8:]); v != version {
		return 0, fmt.Errorf("memory stream has version %d: %w", v, ErrVersion)
	}
	var want [idSize]byte
	copy(want[:], id)
	if [idSize]byte(b[16:]) != want {
		return 0, fmt.Errorf("memory stream header is %w: belongs to checkpoint %q", ErrDamaged, b[16:16+idSize])
	}
	size := binary.LittleEndian.Uint32(b[12:])
	if size == 0 || size > maxFrameSize {
		return 0, fmt.Errorf("memory stream header is %w: invalid frame size %d", ErrDamaged, size)
	}
	return int(size), nil
}

// frameHeader precedes each frame's payload.
type frameHeader struct {
	number, raw, stored uint32
	sum                 uint32
}

// marshalFrameHeader encodes the frame header for a payload.
func marshalFrameHeader(number uint32, raw int, content []byte) []byte {
	b := make([]byte, frameHeaderSize)
	copy(b, frameMagic)
	binary.LittleEndian.PutUint32(b[4:], number)
	binary.LittleEndian.PutUint32(b[8:], uint32(raw))
	binary.LittleEndian.PutUint32(b[12:], uint32(len(content)))
	binary.LittleEndian.PutUint32(b[16:], frameChecksum(b, content))
	return b
}

func frameChecksum(b, content []byte) uint32 {
	return crc32.Update(crc32.Checksum(b[:16], castagnoli), castagnoli, content)
}

// parseFrameHeader decodes and validates a frame header. It does not verify the checksum, which
// also covers the payload.
func parseFrameHeader(b []byte, number uint32, maxSize int) (frameHeader, error) {
	h := frameHeader{
		number: binary.LittleEndian.Uint32(b[4:]), raw: binary.LittleEndian.Uint32(b[8:]),
		stored: binary.LittleEndian.Uint32(b[12:]), sum: binary.LittleEndian.Uint32(b[16:]),
	}
	switch {
	case string(b[:4]) != frameMagic:
		return h, damagedFrameError(number, "bad magic number")
	case h.number != number:
		return h, damagedFrameError(number, "unexpected frame number %d", h.number)
	case h.raw == 0 || int64(h.raw) > int64(maxSize) || h.stored == 0 || h.stored > h.raw:
		return h, damagedFrameError(number, "invalid lengths: %d bytes uncompressed, %d stored", h.raw, h.stored)
	}
	return h, nil
}

func damagedFrameError(number uint32, format string, args ...any) error {
	return fmt.Errorf("memory stream frame %d is %w: %s", number, ErrDamaged, fmt.Sprintf(format, args...))
}

// Totals summarizes a whole stream, as recorded in its trailer.
type Totals struct {
	Frames uint32
	// Raw is the total uncompressed length and Stored is the total payload length, in bytes.
	Raw, Stored uint64
}

func marshalTrailer(t Totals, sum [32]byte) []byte {
	b := make([]byte, trailerSize)
	copy(b, trailerMagic)
	binary.LittleEndian.PutUint32(b[4:], t.Frames)
	binary.LittleEndian.PutUint64(b[8:], t.Raw)
	binary.LittleEndian.PutUint64(b[16:], t.Stored)
	copy(b[24:], sum[:])
	putChecksum(b)
	return b
}

// checkTrailer verifies the trailer against the frames that were read.
func checkTrailer(b []byte, t Totals, sum [32]byte) error {
	if !checksumValid(b) {
		return fmt.Errorf("memory stream trailer after frame %d is %w: checksum mismatch", int64(t.Frames)-1, ErrDamaged)
	}
	if string(b) != string(marshalTrailer(t, sum)) {
		return fmt.Errorf("memory stream is %w: trailer after frame %d does not match the frames", ErrDamaged, int64(t.Frames)-1)
	}
	return nil
}

// putChecksum stores the CRC-32C of the preceding bytes in the last four bytes of b.
func putChecksum(b []byte) {
	end := len(b) - 4
	binary.LittleEndian.PutUint32(b[end:], crc32.Checksum(b[:end], castagnoli))
}

func checksumValid(b []byte) bool {
	end := len(b) - 4
	return binary.LittleEndian.Uint32(b[end:]) == crc32.Checksum(b[:end], castagnoli)
}
