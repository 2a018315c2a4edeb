package rootfs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/klauspost/compress/zstd"
)

// ErrTooLarge means that an image exceeds a limit on unpacking.
var ErrTooLarge = errors.New("the image is too large for this server")

// errTooManyFiles means that the paths of one layer exceed maxPathBytes.
var errTooManyFiles = errors.New("the layer has too many files or too long paths; split it into several layers")

// errPathTooLong means that a path in an image exceeds maxPathLength.
var errPathTooLong = fmt.Errorf("the path is longer than %d bytes", maxPathLength)

const (
	// maxPathLength is the kernel's PATH_MAX. Resolving a path takes time quadratic in its depth.
	maxPathLength = 4096
	// maxPathBytes limits the memory that holds the file paths of one image layer. Each path counts
	// as its length plus pathOverhead, so a layer can have about a million files.
	maxPathBytes = 256 << 20
	pathOverhead = 128
	// maxZstdWindow limits the decoder's memory. It is the zstd tool's default limit.
	maxZstdWindow = 128 << 20
	zstdMagic     = "\x28\xb5\x2f\xfd"
)

// openLayer returns a layer's tar stream. It decodes zstd itself in order to limit the size of the
// decoder's window (maxZstdWindow).
func openLayer(l v1.Layer) (io.ReadCloser, error) {
	compressed, err := l.Compressed()
	if err != nil {
		return nil, err
	}
	input := bufio.NewReader(compressed)
	// A read error is ignored here, because the next read returns it again.
	if magic, _ := input.Peek(len(zstdMagic)); string(magic) != zstdMagic {
		_ = compressed.Close()
		return l.Uncompressed()
	}
	// With a concurrency of 1 the decoder has no goroutines, and need not be closed.
	decoder, err := zstd.NewReader(input, zstd.WithDecoderMaxWindow(maxZstdWindow), zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true))
	if err != nil {
		return nil, errors.Join(err, compressed.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{decoder, compressed}, nil
}

// reserve counts a file of size bytes, plus its inode, toward the limit on the unpacked size.
func (u *unpacker) reserve(size int64) error {
	if size > u.left-perFile {
		return ErrTooLarge
	}
	u.left -= perFile + max(0, size)
	return u.space.use(perFile)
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
	if errors.Is(err, ErrTooLarge) || errors.Is(err, errLowSpace) || errors.Is(err, ErrMetadataTooLarge) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("damaged image: %w", err)
}
