package image

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"

	"github.com/argon-cluster/argon/internal/volume/stream"
)

// copyStream converts a full snapshot stream to a raw disk, and returns the disk's size.
func (s *Store) copyStream(ctx context.Context, to *os.File, from io.Reader) (int64, error) {
	r, err := stream.NewReader(from)
	if err != nil {
		return 0, streamError(err)
	}
	size := r.Header().Size
	if !r.Header().Whole() {
		return 0, notImagef("the snapshot stream is incremental: apply it, uncompressed, to the volume that has its base")
	}
	if err := cmp.Or(checkSize(uint64(size)), s.checkCapacity(size)); err != nil {
		return 0, err
	}
	for out := s.limitToFreeSpace(to); ctx.Err() == nil; {
		extent, err := r.Next()
		if errors.Is(err, io.EOF) {
			return size, to.Truncate(size)
		}
		if err != nil {
			return 0, streamError(err)
		}
		if _, err := to.Seek(extent.Off, io.SeekStart); err != nil {
			return 0, err
		}
		if _, err := out.Write(extent.Data); err != nil {
			return 0, err
		}
	}
	return 0, ctx.Err()
}

// streamError makes a defect in a stream match ErrNotImage.
func streamError(err error) error {
	if errors.Is(err, stream.ErrDamaged) || errors.Is(err, stream.ErrUnknown) {
		return notImagef("%v", err)
	}
	return err
}
