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

// This file builds the empty file system templates with which machines format blank volumes. The
// machines have no mkfs, so they write a template and grow it.

const gib = 1024 * mib

// xfsSizes lists the sizes of the XFS templates in bytes. Several sizes are needed because an XFS
// that has grown much more than eightfold has too many allocation groups.
var xfsSizes = []int64{300 * mib, 2 * gib, 16 * gib, 128 * gib, 1024 * gib}

// ext4Size is the size of the only ext4 template. A grown ext4 is as good as one created at full
// size.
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
