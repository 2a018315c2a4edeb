package rootfs

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/klauspost/compress/zstd"

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/image"
)

// ErrTooLarge means that an image exceeds a limit on unpacking.
var ErrTooLarge = errors.New("the image is too large for this server")

// errTooManyFiles means that the paths of one layer exceed maxPathBytes.
var errTooManyFiles = errors.New("the layer has too many files or too long paths; split it into several layers")

// errTooManyLookups means that an image has exceeded freeLookups and lookupsPerFile.
var errTooManyLookups = errors.New("the image has too many deeply nested directories or symbolic links")

// errPathTooLong means that a path in an image exceeds maxPathLength.
var errPathTooLong = fmt.Errorf("the path is longer than %d bytes", maxPathLength)

const (
	// maxPathLength is the kernel's PATH_MAX. Resolving a path takes time quadratic in its depth.
	maxPathLength = 4096
	// maxPathBytes limits the memory that holds the file paths of one image layer. Each path counts
	// as its length plus pathOverhead, so a layer can have about a million files.
	maxPathBytes = 256 << 20
	pathOverhead = 128
	// An image may look up freeLookups path components, and lookupsPerFile more for each of its files.
	freeLookups, lookupsPerFile = 1 << 18, 1000
	// walksPerFile is about the number of path walks that the creation of a file takes.
	walksPerFile = 10
	// maxZstdWindow limits the decoder's memory. It is the zstd tool's default limit.
	maxZstdWindow = 128 << 20
	zstdMagic     = "\x28\xb5\x2f\xfd"
)

// openLayer returns a layer's tar stream. Like Docker, it detects the compression from the content.
// It decodes zstd itself in order to limit the size of the decoder's window (maxZstdWindow).
//
// A decoder can consume any amount of input without producing output, so its input is limited to maxBytes, and ends with ctx.
func openLayer(ctx context.Context, l v1.Layer, maxBytes int64) (io.ReadCloser, error) {
	blob, err := l.Compressed()
	if err != nil {
		return nil, err
	}
	input := bufio.NewReader(blob)
	if !isZstd(input) {
		_ = blob.Close()
		if blob, err = l.Uncompressed(); err != nil {
			return nil, err
		}
		input.Reset(blob)
	}
	content, err := decompress(bufio.NewReader(limitedReader{ctx, input, &maxBytes}))
	if err != nil {
		return nil, errors.Join(err, blob.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{content, blob}, nil
}

// isZstd reports whether r starts with a zstd frame or a skippable frame (RFC 8878, section 3.1).
func isZstd(r *bufio.Reader) bool {
	magic, err := r.Peek(len(zstdMagic))
	return err == nil && (string(magic) == zstdMagic || magic[0]&0xf0 == 0x50 && string(magic[1:]) == "\x2a\x4d\x18")
}

// decompress removes any compression that go-containerregistry has left, such as xz or bzip2. None
// of the decoders has a goroutine or needs to be closed.
func decompress(r *bufio.Reader) (io.Reader, error) {
	if isZstd(r) {
		return zstd.NewReader(r, zstd.WithDecoderMaxWindow(maxZstdWindow), zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true))
	}
	if head, _ := r.Peek(16); image.IsCompressed(head) { // the next read repeats an error
		return image.Decompress(r)
	}
	return r, nil
}

// sparseFactor limits the apparent size of an image's sparse files to a multiple of the limit on
// its unpacked size. Holes take no space, but archive/tar takes time to read them.
const sparseFactor = 32

func isSparse(h *tar.Header) bool {
	return h.Typeflag == tar.TypeGNUSparse || h.PAXRecords["GNU.sparse.size"]+h.PAXRecords["GNU.sparse.realsize"] != ""
}

// reserveEntry counts a tar entry toward the limits. sparseReader counts the data of a sparse file.
func (u *unpacker) reserveEntry(h *tar.Header) error {
	if !isSparse(h) {
		return u.reserve(h.Size)
	}
	if u.sparseLeft -= max(0, h.Size); u.sparseLeft < 0 {
		return ErrTooLarge
	}
	return u.reserve(0)
}

// sparseReader counts the blocks of a sparse file that filetree.CopySparse writes.
type sparseReader struct {
	r io.Reader
	u *unpacker
}

func (s sparseReader) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	if !filetree.IsZero(p[:n]) {
		err = cmp.Or(s.u.reserve(int64(n)), s.u.space.use(n), err)
	}
	return n, cmp.Or(s.u.ctx.Err(), err)
}

// reserve counts a file of size bytes, plus its inode, toward the limit on the unpacked size.
func (u *unpacker) reserve(size int64) error {
	if size > u.left-perFile {
		return ErrTooLarge
	}
	u.left -= perFile + max(0, size)
	u.lookups -= lookupsPerFile
	return u.space.use(perFile)
}

// countLookups counts the time that it takes to walk a path several times.
func (u *unpacker) countLookups(path string, walks int) error {
	if u.lookups += walks * (strings.Count(path, "/") + 1); u.lookups > freeLookups {
		return errTooManyLookups
	}
	return u.ctx.Err()
}

// remember counts a file path toward maxPathBytes, because the path stays in memory until the image
// layer is unpacked.
func (u *unpacker) remember(path string) error {
	if u.pathBytes += len(path) + pathOverhead; u.pathBytes > maxPathBytes {
		return errTooManyFiles
	}
	return nil
}

// limitedReader stops a decompression bomb: it fails after *left bytes, or when ctx ends.
type limitedReader struct {
	ctx  context.Context
	r    io.Reader
	left *int64
}

func (l limitedReader) Read(p []byte) (int, error) {
	if err := l.ctx.Err(); err != nil {
		return 0, err
	}
	n, err := l.r.Read(p)
	if *l.left -= int64(n); *l.left < 0 {
		return 0, ErrTooLarge
	}
	return n, err
}

// readError describes a failure to read a layer.
func readError(err error) error {
	if errors.Is(err, zstd.ErrWindowSizeExceeded) || errors.Is(err, zstd.ErrDecoderSizeExceeded) {
		return fmt.Errorf("zstd window exceeds %d MiB; compress the layer with a smaller window: %w", maxZstdWindow>>20, err)
	}
	if errors.Is(err, ErrTooLarge) || errors.Is(err, errLowSpace) || errors.Is(err, ErrMetadataTooLarge) ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("damaged image: %w", err)
}
