package disk

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// fileSystem describes a supported file system type.
type fileSystem struct {
	name        string
	magic       string
	magicOffset int64
	options     string
	// size returns the file system's size in bytes, given the start of the device.
	size func(head []byte) int64
	// mkfs returns the command that creates a file system at the start of a device, with the given
	// size in KiB. The grow function returns the command that expands the file system to fill the
	// device.
	mkfs func(device, kib string) (program string, args []string)
	grow func(device, dir string) (program string, args []string)
}

var (
	ext4 = fileSystem{
		name: "ext4", magic: "\x53\xef", magicOffset: 1080, options: ext4Options, size: ext4Size,
		mkfs: func(device, kib string) (string, []string) {
			return "mkfs.ext4", []string{"-q", "-F", "-m", "0", "-E", "nodiscard", device, kib + "k"}
		},
		grow: func(device, _ string) (string, []string) { return "resize2fs", []string{device} },
	}
	xfs = fileSystem{
		name: "xfs", magic: "XFSB", magicOffset: 0, options: "discard,nouuid", size: xfsSize,
		mkfs: func(device, kib string) (string, []string) {
			return "mkfs.xfs", []string{"-q", "-f", "-K", "-d", "size=" + kib + "k", device}
		},
		grow: func(_, dir string) (string, []string) { return "xfs_growfs", []string{dir} },
	}
)

// ext4Size reads the size from the superblock. See
// https://docs.kernel.org/filesystems/ext4/super.html.
func ext4Size(head []byte) int64 {
	super := head[1024:]
	low, high := binary.LittleEndian.Uint32(super[0x4:]), binary.LittleEndian.Uint32(super[0x150:])
	return (int64(high)<<32 + int64(low)) * (1024 << (binary.LittleEndian.Uint32(super[0x18:]) & 15))
}

// xfsSize reads the size from the superblock: sb_dblocks times sb_blocksize.
func xfsSize(head []byte) int64 {
	return int64(binary.BigEndian.Uint64(head[8:])) * int64(binary.BigEndian.Uint32(head[4:]))
}

// tryGrow expands a writable file system to fill its device, and logs any failure.
func (d *Disk) tryGrow() {
	if d.opts.ReadOnly {
		return
	}
	if err := d.grow(); err != nil {
		// The file system remains usable at its old size.
		fmt.Fprintf(d.opts.Log, "failed to grow the file system of volume %s: %v\n", d.opts.Source, err)
	}
}

// grow expands a mounted file system to fill its device, if at least minSize bytes are unused.
func (d *Disk) grow() error {
	b, err := d.readEnds()
	if err != nil || b.size-d.kind.size(b.head) < minSize {
		return err
	}
	return run(d.kind.grow(d.device, d.opts.At))
}

// formatMarker is written to a device while the device is being formatted. If a crash interrupts
// the format, the marker shows that the device holds no user data. mkfs may write anywhere in the
// range that it is given, so the marker is kept outside that range, in the device's last bytes. The
// file system covers those bytes only if it is grown later.
const formatMarker = "argon: a file system is being made here"

const (
	markerSize = 512
	// reservedTail is the space at the end of the device that is withheld from mkfs.
	reservedTail = 64 << 10
)

// ensureFileSystem detects the device's file system, or creates one if the device is empty.
func (d *Disk) ensureFileSystem() (fileSystem, error) {
	b, err := d.readEnds()
	if err != nil {
		return fileSystem{}, err
	}
	all := []fileSystem{ext4, xfs}
	marked := bytes.HasPrefix(b.end, []byte(formatMarker))
	for _, kind := range all {
		// If the file system covers the last sector, bytes there that look like formatMarker are
		// really the content of a file.
		found := string(b.head[kind.magicOffset:kind.magicOffset+int64(len(kind.magic))]) == kind.magic
		if found && (!marked || kind.size(b.head) > b.size-markerSize) {
			return kind, d.check(kind)
		}
	}
	if !marked {
		if err := d.checkEmpty(b.size); err != nil {
			return fileSystem{}, err
		}
	}
	i := slices.IndexFunc(all, func(kind fileSystem) bool { return kind.name == cmp.Or(d.opts.FileSystem, ext4.name) })
	if i < 0 {
		return fileSystem{}, fmt.Errorf("unsupported file system %q (want ext4 or xfs)", d.opts.FileSystem)
	}
	return all[i], d.format(all[i])
}

// deviceEnds holds the first and last bytes of a device, and its size in bytes.
type deviceEnds struct {
	head, end []byte
	size      int64
}

func (d *Disk) readEnds() (b deviceEnds, err error) {
	f, err := os.Open(d.device)
	if err != nil {
		return b, err
	}
	defer f.Close()
	b.head, b.end = make([]byte, 4096), make([]byte, markerSize)
	b.size, err = f.Seek(0, io.SeekEnd)
	if err == nil && b.size < minSize {
		return b, fmt.Errorf("volume has %d bytes, but a file system needs at least %d", b.size, minSize)
	}
	if err == nil {
		_, err = f.ReadAt(b.head, 0)
	}
	if err == nil {
		_, err = f.ReadAt(b.end, b.size-markerSize)
	}
	if err != nil {
		return b, fmt.Errorf("read device: %w", err)
	}
	return b, nil
}

// minSize is the minimum size of a volume with a file system, in bytes.
const minSize = 1 << 20

// check prepares an existing file system for mounting. XFS needs nothing: the kernel replays its
// log, and its superblock stores no mount options.
func (d *Disk) check(kind fileSystem) error {
	if kind.name != ext4.name {
		return nil
	}
	return d.checkExt4()
}

// format creates a file system. The file system counts as valid only once formatMarker has been
// cleared from the device.
func (d *Disk) format(kind fileSystem) error {
	size, err := d.writeMarker([]byte(formatMarker))
	if err != nil {
		return err
	}
	if err := run(kind.mkfs(d.device, strconv.FormatInt((size-reservedTail)/1024, 10))); err != nil {
		return err
	}
	if err := d.initialize(kind); err != nil {
		return err
	}
	_, err = d.writeMarker(nil)
	return err
}

// initialize prepares a new file system. It removes lost+found, because some programs, such as
// databases, require an empty directory. e2fsck recreates it when needed.
func (d *Disk) initialize(kind fileSystem) error {
	if err := d.mount(kind, false); err != nil {
		return err
	}
	err := os.Remove(filepath.Join(d.opts.At, "lost+found"))
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err == nil && d.opts.OnFormat != nil {
		err = d.opts.OnFormat(d.opts.At)
	}
	return errors.Join(err, unix.Unmount(d.opts.At, 0))
}

// writeMarker syncs all earlier writes, and then writes the marker, or clears it if text is nil. It
// returns the device's size.
func (d *Disk) writeMarker(text []byte) (int64, error) {
	f, err := os.OpenFile(d.device, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		_, err = f.WriteAt(append(text, make([]byte, markerSize-len(text))...), size-markerSize)
	}
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		return 0, fmt.Errorf("update the marker that tracks formatting of the volume: %w", err)
	}
	return size, nil
}
