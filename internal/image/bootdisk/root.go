package bootdisk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
)

// rootHeadroom is the least free space of a system container's file system. It includes the journal, which must suit the
// size to which the file system grows.
const rootHeadroom = 256 * mib

// BuildRoot writes an ext4 file system with the files in tree to an empty file, without a kernel or a partition table.
// The file system has at least minBytes.
func BuildRoot(ctx context.Context, disk *os.File, tree string, minBytes int64) error {
	size, err := filesystemSize(tree)
	if err != nil {
		return err
	}
	size = max(size+rootHeadroom, (minBytes+mib-1)/mib*mib)
	if err := disk.Truncate(size); err != nil {
		return err
	}
	if err := mkfsExt4(ctx, disk.Name(), size, "-d", tree, "-J", "size=64", "-E", lazyInitOptions+",lazy_journal_init=1"); err != nil {
		return err
	}
	// Servers will mount the result, and a hostile tree can make mkfs.ext4 write a corrupt one without an error.
	if out, err := exec.CommandContext(ctx, "e2fsck", "-f", "-n", disk.Name()).CombinedOutput(); err != nil {
		return fmt.Errorf("the files do not form a valid ext4 file system: %w: %.500q", err, out)
	}
	return nil
}

// dataBytes returns the size of a file without its holes. A file such as /var/log/lastlog can span terabytes.
func dataBytes(name string, about fs.FileInfo) (total int64, _ error) {
	if stat, ok := about.Sys().(*syscall.Stat_t); !ok || !about.Mode().IsRegular() || stat.Blocks*sectorSize >= about.Size() {
		return about.Size(), nil
	}
	f, err := os.Open(name) // The file system may compress the data, so the number of blocks would be misleading.
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for end := int64(0); ; {
		start, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return total, nil
		}
		if err == nil {
			end, err = f.Seek(start, unix.SEEK_HOLE)
		}
		if err != nil {
			return 0, err
		}
		total += end - start
	}
}
