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

// Contents holds the inputs for a disk.
type Contents struct {
	Kernel Kernel
	// Tree is the directory that becomes the root file system.
	Tree string
	// Config is the image's description of how to run the app.
	Config initconfig.Config
}

const (
	// commandLine is the guest kernel's command line. It makes the kernel reboot after a panic, and
	// disables the boot-time timer check because emulated CPUs are too slow to pass it.
	commandLine = "console=ttyS0 quiet panic=1 no_timer_check"
	mib         = 1 << 20
	// MinMemory is the memory in bytes that a machine needs to boot a disk that this package
	// builds.
	MinMemory = 128 * mib
	// unpackHeadroom is the extra memory in bytes that is needed to unpack the initramfs.
	unpackHeadroom = 24 * mib
)

// Build writes a bootable disk image to an empty file and extends the file to the image's size. A
// machine may use a larger disk, because the file system grows at boot. File ownership is preserved
// only if the caller is root.
func Build(ctx context.Context, disk *os.File, c Contents) error {
	ramdisk, err := buildInitramfs(ctx, c)
	if err != nil {
		return err
	}
	file, err := os.ReadFile(c.Kernel.File)
	if err != nil {
		return fmt.Errorf("read guest kernel: %w", err)
	}
	l, err := parseLinux(file)
	if err != nil {
		return fmt.Errorf("kernel %s: %w", c.Kernel.File, err)
	}
	if needs := int(l.free) + len(ramdisk) + unpackHeadroom; needs > MinMemory {
		return fmt.Errorf("kernel %s needs %d MiB of memory to start, but machines may have only %d: "+
			"install a smaller one, such as a cloud kernel",
			c.Kernel.File, needs/mib, MinMemory/mib)
	}
	size, err := filesystemSize(c.Tree)
	if err != nil {
		return err
	}
	start, err := writeLinux(disk, l, ramdisk, size)
	if err != nil {
		return fmt.Errorf("write boot disk: %w", err)
	}
	return mkfsExt4(ctx, disk.Name(), size, "-d", c.Tree, "-E", fmt.Sprintf("%s,offset=%d", lazyInitOptions, start))
}

// buildInitramfs returns the initramfs, which holds the init process, its configuration and the
// kernel modules.
func buildInitramfs(ctx context.Context, c Contents) ([]byte, error) {
	if len(program) == 0 {
		return nil, errors.New("this argon binary was built without the guest init program: build it with `make build`")
	}
	drivers, forXFS, err := c.Kernel.drivers()
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(c.Config)
	if err != nil {
		return nil, err
	}
	var a archive
	a.add("init", executable, program)
	a.add("order.json", plain, text)
	a.addDrivers(initconfig.Drivers, drivers)
	a.addDrivers(initconfig.XFSDrivers, forXFS)
	if err := addEmptyFilesystems(ctx, &a); err != nil {
		return nil, err
	}
	return a.compressed()
}

// writeLinux writes everything that precedes the root partition and returns the partition's offset.
// size is the partition's size in bytes.
func writeLinux(disk *os.File, l linux, ramdisk []byte, size int64) (int64, error) {
	parts := []loadRegion{{kernelAt, uint32(len(l.rest))}, {l.free, uint32(len(ramdisk))}}
	l.setBootParams(commandLine, parts[1])
	at := int64(sectorSize)
	var errs []error
	write := func(data []byte, span int64) {
		_, err := disk.WriteAt(data, at)
		errs = append(errs, err)
		at += span
	}
	write(l.setup, setupSize)
	for i, data := range [][]byte{l.rest, ramdisk} {
		write(data, int64(parts[i].chunks())*chunkSize)
	}
	start := (at + mib - 1) / mib * mib
	_, err := disk.WriteAt(bootSector(parts, uint32(start/sectorSize), uint32(size/sectorSize)), 0)
	return start, errors.Join(append(errs, err, disk.Truncate(start+size))...)
}

// perFile is the estimated overhead per file, in bytes. It is also used as the file system's
// bytes-per-inode ratio.
const perFile = 8192

// filesystemSize returns the size of a file system that holds tree with some headroom. The content
// of a file with hard links counts once, as mkfs.ext4 stores it once.
func filesystemSize(tree string) (int64, error) {
	size := int64(0)
	linked := map[uint64]bool{} // by inode number
	err := filepath.WalkDir(tree, func(name string, d fs.DirEntry, err error) error {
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
		data, err := dataBytes(name, about)
		size += data
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("measure image files: %w", err)
	}
	return (size*5/4/mib + 64) * mib, nil
}

// lazyInitOptions defers inode table initialization to the guest's kernel.
const lazyInitOptions = "nodiscard,lazy_itable_init=1"

// mkfsExt4 creates an ext4 file system of size bytes in a file.
func mkfsExt4(ctx context.Context, file string, size int64, more ...string) error {
	args := append([]string{"-q", "-F", "-b", "4096", "-i", strconv.Itoa(perFile), "-m", "0"}, more...)
	out, err := exec.CommandContext(ctx, "mkfs.ext4", append(args, file, fmt.Sprintf("%dk", size/1024))...).CombinedOutput()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return errors.New("create file system: mkfs.ext4 is not installed (package e2fsprogs)")
	case err != nil:
		return fmt.Errorf("create file system: %w: %s", err, out)
	}
	return nil
}
