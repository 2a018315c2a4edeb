package imagestore

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/image"
)

// unpackLimit is the number of bytes that one container image may take when it is unpacked.
type unpackLimit struct {
	bytes int64
	// reason names the source of the limit.
	reason error
}

// newUnpackLimit returns the cluster's limit, or half of the free space in dir if that is less.
func newUnpackLimit(settings *argonv1.Settings, dir string) (unpackLimit, error) {
	free, _, err := host.AvailableSpace(dir)
	if err != nil {
		return unpackLimit{}, err
	}
	if limit := record.MaxUnpackedImageBytes(settings); limit <= free/2 {
		return unpackLimit{int64(limit), image.ErrUnpackLimit}, nil
	}
	return unpackLimit{int64(max(1, free/2)), fmt.Errorf("that is half of the free space in %s", dir)}, nil
}

// explain adds the limit's value and source to err if err was caused by the limit.
func (l unpackLimit) explain(err error) error {
	if errors.Is(err, rootfs.ErrTooLarge) {
		return fmt.Errorf("%w (the limit is %s; %w)", err, humanize.IBytes(uint64(l.bytes)), l.reason)
	}
	return err
}

// unpackImage unpacks an image archive to dir within the limit.
func (p Apps) unpackImage(ctx context.Context, archive, dir string, progress func(int64)) (rootfs.Tree, error) {
	limit, err := newUnpackLimit(p.o.Settings(), filepath.Dir(dir))
	if err != nil {
		return rootfs.Tree{}, err
	}
	img, err := rootfs.Load(archive, rootfs.LoadOptions{Spool: p.o.Spool, MaxSpoolBytes: limit.bytes})
	if err != nil {
		return rootfs.Tree{}, limit.explain(err)
	}
	defer img.Close()
	tree, err := rootfs.Unpack(ctx, img, dir, limit.bytes, progress)
	return tree, limit.explain(err)
}
