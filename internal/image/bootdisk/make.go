package bootdisk

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// Contents are what a disk is made of.
type Contents struct {
	Kernel Kernel
	// Tree is a directory that becomes the root.
	Tree string
	// Order is what the image says of its program.
	Order initconfig.Order
}

const (
	// commandLine: after a panic it starts again. Emulated processors are too slow for the check of
	// timers.
	commandLine = "console=ttyS0 quiet panic=1 no_timer_check"
	mib         = 1 << 20
	// LeastMemory is what a machine with such a disk needs to start, in bytes.
	LeastMemory = 128 * mib
	// unpackRoom is what the initial file system needs beside itself.
	unpackRoom = 24 * mib
)

// Make writes a disk into an empty file, which is then as large as the disk. A machine may have a
// larger one: the file system grows when it boots. Only root can give files their owners.
func Make(ctx context.Context, disk *os.File, c Contents) error {
	ramdisk, err := initial(ctx, c)
	if err != nil {
		return err
	}
	file, err := os.ReadFile(c.Kernel.File)
	if err != nil {
		return fmt.Errorf("reading the kernel for machines: %w", err)
	}
	l, err := parseLinux(file)
	if err != nil {
		return fmt.Errorf("kernel %s: %w", c.Kernel.File, err)
	}
	if needs := int(l.free) + len(ramdisk) + unpackRoom; needs > LeastMemory {
		return fmt.Errorf("kernel %s needs %d MiB of memory to start, and machines may have %d: install a smaller one, such as those for clouds", c.Kernel.File, needs/mib, LeastMemory/mib)
	}
	size, err := roomFor(c.Tree)
	if err != nil {
		return err
	}
	start, err := writeLinux(disk, l, ramdisk, size)
	if err != nil {
		return fmt.Errorf("writing the disk: %w", err)
	}
	return makeFiles(ctx, disk.Name(), size, "-d", c.Tree, "-E", fmt.Sprintf("%s,offset=%d", later, start))
}

// initial is the first file system: the first process, its order, and the kernel's drivers.
func initial(ctx context.Context, c Contents) ([]byte, error) {
	if len(program) == 0 {
		return nil, errors.New("this argon was built without what machines of programs begin with: build it with `make build`")
	}
	drivers, forXFS, err := c.Kernel.drivers()
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(c.Order)
	if err != nil {
		return nil, err
	}
	var a archive
	a.add("init", executable, program)
	a.add("order.json", plain, text)
	a.addDrivers(initconfig.Drivers, drivers)
	a.addDrivers(initconfig.XFSDrivers, forXFS)
	if err := addEmptyFiles(ctx, &a); err != nil {
		return nil, err
	}
	return a.compressed()
}

// writeLinux writes all that is before the partition, for which there are size bytes, and returns
// where that begins.
func writeLinux(disk *os.File, l linux, ramdisk []byte, size int64) (int64, error) {
	parts := []part{{kernelAt, uint32(len(l.rest))}, {l.free, uint32(len(ramdisk))}}
	l.tell(commandLine, parts[1])
	at := int64(sectorSize)
	var errs []error
	write := func(data []byte, room int64) {
		_, err := disk.WriteAt(data, at)
		errs = append(errs, err)
		at += room
	}
	write(l.setup, setupSize)
	for i, data := range [][]byte{l.rest, ramdisk} {
		write(data, int64(parts[i].pieces())*pieceSize)
	}
	start := (at + mib - 1) / mib * mib
	_, err := disk.WriteAt(bootSector(parts, uint32(start/sectorSize), uint32(size/sectorSize)), 0)
	return start, errors.Join(append(errs, err, disk.Truncate(start+size))...)
}

// perFile is what a file needs beside its content, in bytes, and what a file system has for each.
const perFile = 8192

// roomFor is how large a file system has to be that holds a tree, with some room. The content of a
// file with hard links counts once, as mkfs.ext4 stores it once.
func roomFor(tree string) (int64, error) {
	size := int64(0)
	linked := map[uint64]bool{} // by inode number
	err := filepath.WalkDir(tree, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		about, err := d.Info()
		if err != nil {
			return err
		}
		size += perFile
		if stat, ok := about.Sys().(*syscall.Stat_t); ok && !d.IsDir() && stat.Nlink > 1 {
			if linked[stat.Ino] {
				return nil
			}
			linked[stat.Ino] = true
		}
		size += about.Size()
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("measuring the image's files: %w", err)
	}
	return (size*5/4/mib + 64) * mib, nil
}

// later has the kernel write what is not needed at first.
const later = "nodiscard,lazy_itable_init=1"

// makeFiles makes a file system of size bytes in a file.
func makeFiles(ctx context.Context, file string, size int64, more ...string) error {
	args := append([]string{"-q", "-F", "-b", "4096", "-i", strconv.Itoa(perFile), "-m", "0"}, more...)
	out, err := exec.CommandContext(ctx, "mkfs.ext4", append(args, file, fmt.Sprintf("%dk", size/1024))...).CombinedOutput()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return errors.New("making a file system: mkfs.ext4 is not installed (package e2fsprogs)")
	case err != nil:
		return fmt.Errorf("making a file system: %w: %s", err, out)
	}
	return nil
}
