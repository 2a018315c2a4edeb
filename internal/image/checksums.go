package image

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"fmt"
	"hash"
	"io"
	"net/url"
	"path"
	"regexp"
)

// maxChecksumsBytes limits how much of a list of checksums is read.
const maxChecksumsBytes = 1 << 20

// checksumLines matches the default format of sha256sum(1) and sha512sum(1), and that of their option --tag.
var checksumLines = []*regexp.Regexp{
	regexp.MustCompile(`^(?P<sum>[[:xdigit:]]{64}|[[:xdigit:]]{128}) [ *](?P<file>.+)$`),
	regexp.MustCompile(`^SHA(?:256|512) \((?P<file>.+)\) = (?P<sum>[[:xdigit:]]{64}|[[:xdigit:]]{128})$`),
}

// publishedSum verifies the data that is written to it.
type publishedSum struct {
	hash.Hash
	want []byte
}

// fetchChecksum downloads a request's list of checksums, and finds the entry of its image.
func (s *Store) fetchChecksum(ctx context.Context, r Request) (*publishedSum, error) {
	image, err := url.Parse(r.URL)
	if err != nil {
		return nil, notImagef("invalid URL")
	}
	body, _, err := s.download(ctx, r.ChecksumsURL, false)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	file, lines := path.Base(image.Path), bufio.NewScanner(io.LimitReader(body, maxChecksumsBytes))
	for lines.Scan() {
		switch want := checksumOf(file, lines.Text()); len(want) {
		case sha256.Size:
			return &publishedSum{sha256.New(), want}, nil
		case sha512.Size:
			return &publishedSum{sha512.New(), want}, nil
		}
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("download %s: %w", r.ChecksumsURL, err)
	}
	return nil, notImagef("%s has no checksum for %s", r.ChecksumsURL, file)
}

// checksumOf returns the checksum that a line gives for a file, or nil.
func checksumOf(file, line string) []byte {
	for _, format := range checksumLines {
		if m := format.FindStringSubmatch(line); m != nil && path.Clean(m[format.SubexpIndex("file")]) == file {
			sum, _ := hex.DecodeString(m[format.SubexpIndex("sum")])
			return sum
		}
	}
	return nil
}
