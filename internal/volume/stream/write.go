package stream

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"github.com/argon-cluster/argon/internal/volume"
)

// Writer writes one stream. It is not safe for concurrent use.
type Writer struct {
	w       io.Writer
	sum     hash.Hash
	size    int64
	whole   bool
	next    int64 // lowest offset allowed for the next record
	records int64
	err     error
}

// NewWriter writes the header to w and returns a Writer for the records.
func NewWriter(w io.Writer, h Header) (*Writer, error) {
	if err := h.check(); err != nil {
		return nil, fmt.Errorf("write snapshot stream: %w", err)
	}
	s := &Writer{w: w, sum: sha256.New(), size: h.Size, whole: h.Whole()}
	s.write(h.marshal())
	return s, s.err
}

func (s *Writer) write(b []byte) {
	if s.err != nil {
		return
	}
	s.sum.Write(b)
	if _, err := s.w.Write(b); err != nil {
		s.err = fmt.Errorf("write snapshot stream: %w", err)
	}
}

// Data writes the volume's content at an offset. Records must be written in offset order.
func (s *Writer) Data(off int64, p []byte) error {
	for len(p) > 0 && s.err == nil {
		n := min(len(p), MaxData)
		s.record(recordHeader{kindData, uint32(n), off, int64(n)}, p[:n])
		off, p = off+int64(n), p[n:]
	}
	return s.err
}

// Zeros records a range of zeros. It writes nothing to a full stream.
func (s *Writer) Zeros(off, n int64) error {
	if !s.whole && n > 0 {
		s.record(recordHeader{kindZeros, 0, off, n}, nil)
	}
	return s.err
}

func (s *Writer) record(h recordHeader, payload []byte) {
	if s.err == nil && (h.off < s.next || h.len <= 0 || h.len > s.size-h.off || (h.off|h.len)%volume.SectorSize != 0) {
		s.err = fmt.Errorf("snapshot stream: record at offset %d with length %d is out of order or outside the volume", h.off, h.len)
	}
	var b [recordHeaderSize]byte
	h.marshal(&b, payload)
	s.write(b[:])
	s.write(payload)
	s.next = h.off + h.len
	s.records++
}

// Close writes the end record. It does not close the underlying writer.
func (s *Writer) Close() error {
	if s.err != nil {
		return s.err
	}
	sum := s.sum.Sum(nil)
	var b [recordHeaderSize]byte
	recordHeader{kindEnd, sumSize, s.size, s.records}.marshal(&b, sum)
	s.write(b[:])
	s.write(sum)
	err := s.err
	s.err = errors.New("snapshot stream: write after close")
	return err
}

// Snapshot is the source of a stream; see replica.View.
type Snapshot interface {
	ReadAt(p []byte, off int64) error
	// Changed reports which chunks of a range have changed. It stores one bit per chunk in the
	// "bits" argument, and each chunk is "grain" bytes long. A bit is set if its chunk may have
	// been written in generation "since" or later. If "since" is 0, a bit is set if its chunk may
	// hold nonzero data.
	Changed(since uint64, off, n, grain int64, bits []byte) error
}

const (
	// window is the range covered by one Changed call. Its bitmap takes 128 bytes.
	window = 1 << 30
	// block is the granularity of zero detection.
	block = 64 << 10
)

// Sink receives the content of a snapshot in offset order. *Writer implements it.
type Sink interface {
	Data(off int64, p []byte) error
	Zeros(off, n int64) error
}

// Walk sends a snapshot's data to a Sink. It sends the parts that were written in generation
// "since" or later. If "since" is 0, it sends all data. Walk calls the progress callback with the
// offset that it has reached.
func Walk(ctx context.Context, s Snapshot, size int64, since uint64, to Sink, progress func(done int64)) error {
	buf := make([]byte, MaxData)
	for at := int64(0); at < size; at += window {
		n := min(window, size-at)
		bits := make([]byte, window/MaxData/8)
		if err := s.Changed(since, at, n, MaxData, bits); err != nil {
			return fmt.Errorf("list changed regions: %w", err)
		}
		for off := at; off < at+n; off += MaxData {
			if err := ctx.Err(); err != nil {
				return err
			}
			if i := (off - at) / MaxData; bits[i/8]&(1<<(i%8)) == 0 {
				continue
			}
			if err := walkRegion(s, buf[:min(MaxData, size-off)], off, to); err != nil {
				return err
			}
			progress(off + min(MaxData, size-off))
		}
		progress(at + n)
	}
	return nil
}

// walkRegion sends one region to the sink, merging adjacent zero blocks and adjacent data blocks.
func walkRegion(s Snapshot, p []byte, off int64, to Sink) error {
	if err := s.ReadAt(p, off); err != nil {
		return fmt.Errorf("read at offset %d: %w", off, err)
	}
	for len(p) > 0 {
		zeros, n := isZero(p[:min(block, len(p))]), min(block, len(p))
		for n < len(p) && isZero(p[n:min(n+block, len(p))]) == zeros {
			n = min(n+block, len(p))
		}
		var err error
		if zeros {
			err = to.Zeros(off, int64(n))
		} else {
			err = to.Data(off, p[:n])
		}
		if err != nil {
			return err
		}
		off, p = off+int64(n), p[n:]
	}
	return nil
}

var zeroBlock [block]byte

func isZero(p []byte) bool { return string(p) == string(zeroBlock[:len(p)]) }
