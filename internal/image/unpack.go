package image

import (
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"errors"
	"io"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"
)

// maxWindow limits the decompression window, in bytes. It matches the default of the compressors'
// own tools. Without it, a file could demand gigabytes of memory.
const maxWindow = 128 << 20

// codec is a supported whole-file compression format.
type codec struct {
	name  string // name of the compression program
	magic string
	open  func(head []byte, r io.Reader) (io.Reader, func(), error)
}

var codecs = []codec{
	{"gzip", "\x1f\x8b", openGzip},
	{"xz", "\xfd7zXZ\x00", openXZ},
	{"zstd", "\x28\xb5\x2f\xfd", openZstd},
	{"bzip2", "BZh", openBzip2},
	{"lzop", "\x89LZO\x00\r\n\x1a\n", rejectLZO},
}

// rejectLZO recognizes the former default of vzdump, so that such a file is not taken for a raw disk.
func rejectLZO([]byte, io.Reader) (io.Reader, func(), error) {
	return nil, nil, notImagef("the file is compressed with LZO: decompress it with `lzop -d` first")
}

// decompressor reads the content of a compressed file. Its errors distinguish corrupt data from
// failures of the underlying reader.
type decompressor struct {
	io.Reader
	name   string
	source *source
	close  func()
}

// openDecompressor returns a decompressor for the file, or nil if the file is not compressed.
func openDecompressor(head []byte, from *bufio.Reader, src *source) (*decompressor, error) {
	for _, p := range codecs {
		if !(signature{p.name, 0, p.magic}).matches(head) {
			continue
		}
		r, closing, err := p.open(head, from)
		u := &decompressor{Reader: r, name: p.name, source: src, close: closing}
		if err != nil {
			return nil, u.classifyError(err)
		}
		return u, nil
	}
	return nil, nil
}

func (u *decompressor) Read(p []byte) (int, error) {
	n, err := u.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = u.classifyError(err)
	}
	return n, err
}

func (u *decompressor) classifyError(err error) error {
	if u.source.err != nil {
		return u.source.err
	}
	if errors.Is(err, xz.ErrMemlimit) {
		return notImagef("the xz file requires a window of more than %d MiB", maxWindow>>20)
	}
	var ours *notImageError
	if errors.As(err, &ours) {
		return err
	}
	return notImagef("the %s file is damaged or truncated: %v", u.name, err)
}

func openGzip(_ []byte, r io.Reader) (io.Reader, func(), error) {
	z, err := gzip.NewReader(r)
	return z, func() {}, err
}

func openBzip2(_ []byte, r io.Reader) (io.Reader, func(), error) {
	return bzip2.NewReader(r), func() {}, nil
}

func openZstd(_ []byte, r io.Reader) (io.Reader, func(), error) {
	z, err := zstd.NewReader(r, zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true))
	if err != nil {
		return nil, nil, err
	}
	return z, z.Close, nil
}

func openXZ(_ []byte, r io.Reader) (io.Reader, func(), error) {
	z, err := xz.NewReader(lateEOF{r}, maxWindow)
	return z, func() {}, err
}

// lateEOF never returns io.EOF together with data. The xz library would ignore any further stream in that data.
type lateEOF struct{ io.Reader }

func (r lateEOF) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 && errors.Is(err, io.EOF) {
		return n, nil
	}
	return n, err
}

// source wraps an import's input before any decompression. It counts the bytes read and records the
// underlying reader's error.
type source struct {
	r    io.Reader
	read func(done int64)
	n    int64
	err  error
}

func (s *source) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	s.n += int64(n)
	if n > 0 {
		s.read(s.n)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		s.err = err
	}
	return n, err
}

// checkNoTrailingData returns an error if any data follows the compressed stream.
func (u *decompressor) checkNoTrailingData(from io.Reader) error {
	n, err := io.Copy(io.Discard, from)
	if err != nil {
		return err
	}
	if n > 0 {
		return notImagef("the %s file has %d bytes of trailing data", u.name, n)
	}
	return nil
}
