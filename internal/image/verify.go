package image

import (
	"cmp"
	"context"
	"fmt"
	"os"

	"github.com/argon-cluster/argon/internal/volume/layer"
)

// This file protects stored images against a disk that returns wrong data. Reads are verified by a checksum per page.
// The SHA-256 digest in the catalog decides whether an image or its checksums are at fault.

// MarkSuspect records that an image needs to be verified.
func (s *Store) MarkSuspect(id string) { s.suspect.Store(id, true) }

// Suspect reports whether an image needs to be verified. It does not access the disk.
func (s *Store) Suspect(id string) bool {
	_, suspect := s.suspect.Load(id)
	return suspect
}

// Verify returns ErrChecksum unless an image has the given SHA-256 digest, in hex. Otherwise it renews the checksums of
// the image's pages.
func (s *Store) Verify(ctx context.Context, id, sum string) error {
	f, err := s.Open(id)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return fmt.Errorf("verify image %s: %w", id, err)
	}
	if got, err := sumFile(ctx, f, st.Size(), func(int64) {}); err != nil || got != sum {
		return fmt.Errorf("verify image %s: %w", id, cmp.Or(err, ErrChecksum))
	}
	if err := s.writeSums(f.Name(), f.Name()); err != nil {
		return err
	}
	s.suspect.Delete(id)
	return nil
}

// VerifiedPath is like Path, but first reads the whole image. It returns volume.ErrDamaged if a page is damaged.
func (s *Store) VerifiedPath(ctx context.Context, id string) (string, error) {
	if err := layer.CheckImage(ctx, layer.OS{}, s.Path(id), func() { s.MarkSuspect(id) }); err != nil {
		return "", fmt.Errorf("verify image %s: %w", id, err)
	}
	return s.Path(id), nil
}

// writeSums atomically gives the image at path the checksums of the file called from.
func (s *Store) writeSums(from, path string) error {
	sums, err := s.temp()
	if err != nil {
		return err
	}
	defer discard(sums)
	if err := layer.WriteImageSums(layer.OS{}, from, sums.Name()); err != nil {
		return s.wrapNoSpace(err)
	}
	return os.Rename(sums.Name(), path+layer.ImageSumsSuffix)
}
