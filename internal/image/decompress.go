package image

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"slices"
)

// Decompress returns a reader for the decompressed content of r, or nil if r is not compressed in
// one of the formats supported for images.
func Decompress(r io.Reader) (io.ReadCloser, error) {
	src := &source{r: r, read: func(int64) {}}
	from := bufio.NewReader(src)
	head, err := from.Peek(16)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	u, err := openDecompressor(head, from, src)
	if u == nil || err != nil {
		return nil, err
	}
	return decompressed{u}, nil
}

type decompressed struct{ *decompressor }

// Close implements io.Closer.
func (d decompressed) Close() error {
	d.close()
	return nil
}

// IsCompressed reports whether Decompress recognizes a file that starts with head.
func IsCompressed(head []byte) bool {
	return slices.ContainsFunc(codecs, func(c codec) bool { return bytes.HasPrefix(head, []byte(c.magic)) })
}
