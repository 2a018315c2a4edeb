package bootdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"strconv"

	"github.com/argon-cluster/argon/internal/image/guestinit/emptyfs"
	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// This file builds templates of empty file systems. A machine that boots from an app image has no
// mkfs, so it formats a blank volume by writing a template to it and growing the file system.

const gib = 1024 * mib

// xfsSizes lists the sizes of the empty XFS templates in bytes. Several sizes are needed because
// growing an XFS file system much more than eightfold leaves it with too many allocation groups.
var xfsSizes = []int64{300 * mib, 2 * gib, 16 * gib, 128 * gib, 1024 * gib}

// ext4Size is the size of the empty ext4 template. One size is enough, because an ext4 file system
// that has been grown is as good as one created at full size.
const ext4Size = 64 * mib

// addEmptyFilesystems adds the templates to the archive. XFS is omitted if the server lacks
// xfsprogs.
func addEmptyFilesystems(ctx context.Context, a *archive) error {
	a.add(initconfig.EmptyFilesystems, directory, nil)
	err := addEmpty(ctx, a, "ext4", []int64{ext4Size}, func(file string, size int64) error {
		return mkfsExt4(ctx, file, size, "-E", lazyInitOptions)
	})
	if _, missing := exec.LookPath("mkfs.xfs"); err != nil || missing != nil {
		return err
	}
	return addEmpty(ctx, a, "xfs", xfsSizes, func(file string, _ int64) error {
		out, err := exec.CommandContext(ctx, "mkfs.xfs", "-q", "-K", "-l", "size=64m", file).CombinedOutput()
		if err != nil {
			return fmt.Errorf("create file system: %w: %s", err, out)
		}
		return nil
	})
}

func addEmpty(ctx context.Context, a *archive, kind string, sizes []int64, fill func(file string, size int64) error) error {
	a.add(path.Join(initconfig.EmptyFilesystems, kind), directory, nil)
	for _, size := range sizes {
		pack, err := pack(size, func(file string) error { return fill(file, size) })
		if err != nil {
			return err
		}
		a.add(path.Join(initconfig.EmptyFilesystems, kind, strconv.FormatInt(size, 10)), plain, pack)
	}
	return ctx.Err()
}

// pack calls fill to format a temporary file of the given size, and returns the result as encoded
// by emptyfs.Pack.
func pack(size int64, fill func(file string) error) (pack []byte, err error) {
	f, err := os.CreateTemp("", "argon-empty-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	if err := errors.Join(f.Truncate(size), fill(f.Name())); err != nil {
		return nil, err
	}
	return emptyfs.Pack(f)
}
