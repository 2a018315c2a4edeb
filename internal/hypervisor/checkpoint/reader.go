package checkpoint

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/klauspost/compress/zstd"
)

// Reader decodes a stream. It returns io.EOF only after it has verified the trailer, and it never
// returns data from a damaged frame. It is not safe for concurrent use.
type Reader struct {
	r          io.Reader
	decoder    *zstd.Decoder
	maxSize    int
	maxBytes   uint64
	content    []byte // buffer for the stored payload
	raw        []byte // buffer for the decompressed frame
	unread     []byte // unread part of the current frame
	err        error
	totals     Totals
	headerHash hash.Hash
}

// NewReader reads the stream header and checks that it belongs to checkpoint id. The caller must
// close the Reader. A stream that decodes to more than maxBytes counts as damaged, because a small forged
// stream can decode to terabytes.
func NewReader(r io.Reader, id string, maxBytes uint64) (*Reader, error) {
	b := make([]byte, headerSize)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, fmt.Errorf("read memory stream header: %w", eofAsDamaged(err))
	}
	most, err := parseHeader(b, id)
	if err != nil {
		return nil, err
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxFrameSize))
	if err != nil {
		return nil, fmt.Errorf("create memory decompressor: %w", err)
	}
	return &Reader{r: r, decoder: decoder, maxSize: most, maxBytes: maxBytes, headerHash: sha256.New()}, nil
}

// Close releases the decompressor.
func (s *Reader) Close() { s.decoder.Close() }

// Totals returns the stream's totals. They are complete once Read has returned io.EOF.
func (s *Reader) Totals() Totals { return s.totals }

// Read implements io.Reader.
func (s *Reader) Read(p []byte) (int, error) {
	for len(s.unread) == 0 {
		if s.err != nil {
			return 0, s.err
		}
		s.err = s.next()
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// next reads the next frame. It returns io.EOF after reading a valid trailer.
func (s *Reader) next() error {
	number := s.totals.Frames
	b := make([]byte, trailerSize)
	if err := s.fill(b[:frameHeaderSize], number); err != nil {
		return err
	}
	if string(b[:4]) == trailerMagic {
		if err := s.fill(b[frameHeaderSize:], number); err != nil {
			return err
		}
		if err := checkTrailer(b, s.totals, [32]byte(s.headerHash.Sum(nil))); err != nil {
			return err
		}
		return io.EOF
	}
	h, err := parseFrameHeader(b[:frameHeaderSize], number, s.maxSize)
	if err != nil {
		return err
	}
	if s.totals.Raw+uint64(h.raw) > s.maxBytes {
		return damagedFrameError(number, "the stream is larger than %d bytes", s.maxBytes)
	}
	if cap(s.content) < int(h.stored) {
		s.content = make([]byte, h.stored, s.maxSize)
	}
	content := s.content[:h.stored]
	if err := s.fill(content, number); err != nil {
		return err
	}
	if frameChecksum(b, content) != h.sum {
		return damagedFrameError(number, "checksum mismatch")
	}
	if s.unread, err = s.decompress(h, content); err != nil {
		return err
	}
	s.headerHash.Write(b[:frameHeaderSize])
	s.totals.Frames++
	s.totals.Raw += uint64(h.raw)
	s.totals.Stored += uint64(h.stored)
	return nil
}

// decompress returns the uncompressed data of a frame.
func (s *Reader) decompress(h frameHeader, content []byte) ([]byte, error) {
	if h.stored == h.raw {
		return content, nil
	}
	raw, err := s.decoder.DecodeAll(content, s.raw[:0])
	if err != nil {
		return nil, damagedFrameError(h.number, "decompress: %v", err)
	}
	if s.raw = raw; len(raw) != int(h.raw) {
		return nil, damagedFrameError(h.number, "expected %d uncompressed bytes, got %d", h.raw, len(raw))
	}
	return raw, nil
}

func (s *Reader) fill(b []byte, number uint32) error {
	if _, err := io.ReadFull(s.r, b); err != nil {
		return fmt.Errorf("read memory stream frame %d: %w", number, eofAsDamaged(err))
	}
	return nil
}

// eofAsDamaged converts a premature EOF to ErrDamaged.
func eofAsDamaged(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: stream is truncated", ErrDamaged)
	}
	return err
}
