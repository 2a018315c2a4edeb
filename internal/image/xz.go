package image

import (
	"errors"
	"io"

	"github.com/ulikunitz/xz"
)

// Sizes from the xz file format specification, version 1.0.4.
const (
	xzStreamHeader = 12
	xzStreamFooter = 12
	xzIndexSum     = 4
)

var errXZ = errors.New("malformed xz block structure")

// checkedXZReader decompresses an xz file and returns any error from its scanner.
type checkedXZReader struct {
	*xz.Reader
	scanner *xzScanner
}

func (w *checkedXZReader) Read(p []byte) (int, error) {
	n, err := w.Reader.Read(p)
	if w.scanner.err != nil {
		err = w.scanner.err
	}
	return n, err
}

// xzScanner is a reader that passes an xz stream to the decompressor unchanged. It parses just
// enough of the stream to inspect each block header before the decompressor sees that header. It
// stops at a block whose decompression window exceeds maxWindow.
type xzScanner struct {
	r   io.Reader
	err error

	// These fields describe the scanner's next step. The scanner discards w.skip bytes, collects
	// the next w.need bytes in w.part, and passes the collected bytes to the callback w.then.
	skip, need int
	then       func(part []byte) error
	part       []byte

	sum    int // size of each block's checksum in the current stream
	packed int // bytes of the current block or index so far, to compute its padding
}

func newXZScanner(r io.Reader) *xzScanner {
	w := &xzScanner{r: r}
	w.expect(xzStreamHeader, w.streamHeader)
	return w
}

// Read implements io.Reader.
func (w *xzScanner) Read(p []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	n, err := w.r.Read(p)
	if w.err = w.scan(p[:n]); w.err != nil {
		return 0, w.err
	}
	return n, err
}

func (w *xzScanner) expect(n int, then func([]byte) error) { w.need, w.then = n, then }

func (w *xzScanner) scan(p []byte) error {
	for len(p) > 0 {
		if n := min(w.skip, len(p)); n > 0 {
			w.skip, p = w.skip-n, p[n:]
			continue
		}
		n := min(w.need-len(w.part), len(p))
		w.part, p = append(w.part, p[:n]...), p[n:]
		if len(w.part) < w.need {
			return nil
		}
		part := w.part
		w.part = w.part[:0]
		if err := w.then(part); err != nil {
			return err
		}
	}
	return nil
}

func (w *xzScanner) streamHeader(b []byte) error {
	w.sum = 0
	if kind := int(b[7] & 0xf); kind > 0 {
		w.sum = 4 << ((kind - 1) / 3) // three check types of 4 bytes, three of 8, and so on
	}
	w.expect(1, w.blockBegins)
	return nil
}

func (w *xzScanner) blockBegins(b []byte) error {
	if b[0] == 0 {
		w.packed = 1
		w.index()
		return nil
	}
	w.expect((int(b[0])+1)*4-1, w.blockHeader)
	return nil
}

func (w *xzScanner) blockHeader(b []byte) error {
	window, err := xzWindow(b[:len(b)-4]) // without the CRC
	if err != nil {
		return err
	}
	if window > maxWindow {
		return notImagef("the xz file requires a window of %d MiB (limit %d MiB)", window>>20, maxWindow>>20)
	}
	w.packed = 0
	w.expect(1, w.chunk)
	return nil
}

// chunk handles the control byte of an LZMA2 chunk.
func (w *xzScanner) chunk(b []byte) error {
	w.packed++
	switch kind := b[0]; {
	case kind == 0: // end of block
		w.skip = -w.packed&3 + w.sum
		w.expect(1, w.blockBegins)
	case kind < 3:
		w.expect(2, w.plainSize)
	case kind >= 0xc0:
		w.expect(5, w.packedSize)
	case kind >= 0x80:
		w.expect(4, w.packedSize)
	default:
		return errXZ
	}
	return nil
}

func (w *xzScanner) plainSize(b []byte) error {
	w.data(len(b), int(b[0])<<8+int(b[1])+1)
	return nil
}

// packedSize handles the header of a compressed chunk. The first two bytes are the uncompressed
// size.
func (w *xzScanner) packedSize(b []byte) error {
	w.data(len(b), int(b[2])<<8+int(b[3])+1)
	return nil
}

func (w *xzScanner) data(header, size int) {
	w.skip = size
	w.packed += header + size
	w.expect(1, w.chunk)
}

// index skips the index of an xz stream. The index consists of a record count followed by that many
// pairs of numbers, all encoded as varints.
func (w *xzScanner) index() {
	w.number(w.records)
}

func (w *xzScanner) records(n uint64) {
	if n == 0 {
		w.skip = -w.packed&3 + xzIndexSum + xzStreamFooter
		w.expect(1, w.afterStream)
		return
	}
	w.number(func(uint64) {
		w.number(func(uint64) { w.records(n - 1) })
	})
}

func (w *xzScanner) number(then func(uint64)) {
	var n uint64
	var shift uint
	w.expect(1, func(b []byte) error {
		w.packed++
		n |= uint64(b[0]&0x7f) << shift
		if shift += 7; b[0]&0x80 == 0 {
			then(n)
			return nil
		}
		if shift > 56 {
			return errXZ
		}
		return nil
	})
}

// afterStream handles the byte after a stream, which is zero padding or the start of another
// stream.
func (w *xzScanner) afterStream(b []byte) error {
	if first := b[0]; first != 0 {
		w.expect(xzStreamHeader-1, func(rest []byte) error { return w.streamHeader(append([]byte{first}, rest...)) })
	}
	return nil
}

// xzWindow returns the dictionary size of a block's LZMA2 filter. header is the block header
// without its size byte and CRC; see sections 3.1 and 5.3.1 of the xz file format.
func xzWindow(header []byte) (int64, error) {
	bad := errors.New("malformed xz block header")
	if len(header) == 0 {
		return 0, bad
	}
	flags, at := header[0], 1
	for _, present := range []bool{flags&0x40 != 0, flags&0x80 != 0} {
		for more := present; more; at++ {
			if at >= len(header) {
				return 0, bad
			}
			more = header[at]&0x80 != 0
		}
	}
	// An xz block can list other filters before LZMA2, but the xz library supports none of them, so
	// LZMA2 must come first.
	if at+2 >= len(header) || header[at] != 0x21 || header[at+1] != 1 {
		return 0, bad
	}
	bits := header[at+2]
	switch {
	case bits > 40:
		return 0, bad
	case bits == 40:
		return 1<<32 - 1, nil
	}
	return int64(2|bits&1) << (bits/2 + 11), nil
}
