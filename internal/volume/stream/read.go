package stream

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"

	"github.com/argon-cluster/argon/internal/volume"
)

// Record is one range of data or zeros in a stream.
type Record struct {
	Off, Len int64
	// Data is nil for zeros. It is valid until the next record is read.
	Data []byte
}

// Reader reads one stream. It is not safe for concurrent use.
type Reader struct {
	r       *bufio.Reader
	sum     hash.Hash
	header  Header
	next    int64
	records int64
	buf     []byte
	err     error
}

// NewReader reads the stream's header. It returns ErrDamaged, ErrUnknown, or the error from r.
func NewReader(r io.Reader) (*Reader, error) {
	s := &Reader{r: bufio.NewReaderSize(r, 64<<10), sum: sha256.New()}
	b := make([]byte, 12, headerSize)
	if err := s.fill(b); err != nil {
		return nil, err
	}
	if !HasMagic(b) {
		return nil, fmt.Errorf("%w: bad magic number", ErrDamaged)
	}
	n := binary.LittleEndian.Uint32(b[8:])
	if n < headerSize || n > maxHeader {
		return nil, fmt.Errorf("%w: invalid header length %d", ErrDamaged, n)
	}
	b = append(b, make([]byte, int(n)-len(b))...)
	if err := s.fill(b[12:]); err != nil {
		return nil, err
	}
	var err error
	s.header, err = parseHeader(b)
	return s, err
}

// Header returns the stream's header.
func (s *Reader) Header() Header { return s.header }

// fill reads exactly len(p) bytes and adds them to the stream's hash.
func (s *Reader) fill(p []byte) error {
	if _, err := io.ReadFull(s.r, p); err != nil {
		return wrapTruncation(err)
	}
	s.sum.Write(p)
	return nil
}

// wrapTruncation converts a premature EOF to ErrDamaged and returns other read errors unchanged.
func wrapTruncation(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: truncated", ErrDamaged)
	}
	return err
}

// Next returns the next record. After the last one it returns io.EOF, provided that the end record
// is valid and nothing follows it. The stream as a whole is verified only at that point.
func (s *Reader) Next() (Record, error) {
	if s.err != nil {
		return Record{}, s.err
	}
	r, err := s.read()
	s.err = err
	return r, err
}

func (s *Reader) read() (Record, error) {
	var b [recordHeaderSize]byte
	if _, err := io.ReadFull(s.r, b[:]); err != nil {
		return Record{}, wrapTruncation(err)
	}
	h, err := parseRecordHeader(&b)
	if err != nil {
		return Record{}, err
	}
	if err := s.check(h); err != nil {
		return Record{}, err
	}
	if len(s.buf) < int(h.payloadLen) {
		s.buf = make([]byte, h.payloadLen)
	}
	payload := s.buf[:h.payloadLen]
	if _, err := io.ReadFull(s.r, payload); err != nil {
		return Record{}, wrapTruncation(err)
	}
	if crc32.Update(crc32.Checksum(b[:28], table), table, payload) != binary.LittleEndian.Uint32(b[28:]) {
		return Record{}, fmt.Errorf("%w: checksum mismatch in record at offset %d", ErrDamaged, h.off)
	}
	if h.kind == kindEnd {
		return Record{}, s.end(payload)
	}
	s.sum.Write(b[:])
	s.sum.Write(payload)
	s.next = h.off + h.len
	s.records++
	r := Record{Off: h.off, Len: h.len}
	if h.kind == kindData {
		r.Data = payload
	}
	return r, nil
}

// check rejects a record that is invalid at this position.
func (s *Reader) check(h recordHeader) error {
	ok := false
	switch h.kind {
	case kindData:
		ok = int64(h.payloadLen) == h.len && h.len <= MaxData
	case kindZeros:
		ok = h.payloadLen == 0 && !s.header.Whole()
	case kindEnd:
		if h.payloadLen != sumSize || h.off != s.header.Size || h.len != s.records {
			return fmt.Errorf("%w: the final record does not match the preceding data", ErrDamaged)
		}
		return nil
	}
	if !ok || h.len <= 0 || h.off < s.next || h.len > s.header.Size-h.off || (h.off|h.len)%volume.SectorSize != 0 {
		return fmt.Errorf("%w: invalid record at offset %d with length %d", ErrDamaged, h.off, h.len)
	}
	return nil
}

// end verifies the stream's hash and that no data follows. It returns io.EOF on success.
func (s *Reader) end(sum []byte) error {
	if string(s.sum.Sum(nil)) != string(sum) {
		return fmt.Errorf("%w: SHA-256 mismatch", ErrDamaged)
	}
	switch _, err := s.r.ReadByte(); {
	case errors.Is(err, io.EOF):
		return io.EOF
	case err != nil:
		return err
	}
	return fmt.Errorf("%w: trailing data after the end record", ErrDamaged)
}

// Verify reads a whole stream, checks its integrity, and returns its header.
func Verify(r io.Reader) (Header, error) {
	s, err := NewReader(r)
	for err == nil {
		_, err = s.Next()
	}
	if errors.Is(err, io.EOF) {
		return s.header, nil
	}
	return Header{}, err
}
