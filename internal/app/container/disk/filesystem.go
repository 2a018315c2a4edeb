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

// fileSystem is a kind of one that volumes may have.
type fileSystem struct {
	name    string
	magic   string
	at      int64
	options string
	// size is its own, in bytes, as the device's beginning has it.
	size func(head []byte) int64
	// make makes one in so many KiB of its device, and grow makes it as large as its device.
	make func(device, kib string) (program string, args []string)
	grow func(device, dir string) (program string, args []string)
}

var (
	ext4 = fileSystem{
		name: "ext4", magic: "\x53\xef", at: 1080, options: ext4Options, size: ext4Size,
		make: func(device, kib string) (string, []string) {
			return "mkfs.ext4", []string{"-q", "-F", "-m", "0", "-E", "nodiscard", device, kib + "k"}
		},
		grow: func(device, _ string) (string, []string) { return "resize2fs", []string{device} },
	}
	xfs = fileSystem{
		name: "xfs", magic: "XFSB", at: 0, options: "discard,nouuid", size: xfsSize,
		make: func(device, kib string) (string, []string) {
			return "mkfs.xfs", []string{"-q", "-f", "-K", "-d", "size=" + kib + "k", device}
		},
		grow: func(_, dir string) (string, []string) { return "xfs_growfs", []string{dir} },
	}
)

// ext4Size reads the superblock: https://docs.kernel.org/filesystems/ext4/super.html.
func ext4Size(head []byte) int64 {
	super := head[1024:]
	low, high := binary.LittleEndian.Uint32(super[0x4:]), binary.LittleEndian.Uint32(super[0x150:])
	return (int64(high)<<32 + int64(low)) * (1024 << (binary.LittleEndian.Uint32(super[0x18:]) & 15))
}

// xfsSize does so, too: sb_dblocks times sb_blocksize.
func xfsSize(head []byte) int64 {
	return int64(binary.BigEndian.Uint64(head[8:])) * int64(binary.BigEndian.Uint32(head[4:]))
}

// fill has a file system that is written to take all of its device, if it can.
func (d *Disk) fill() {
	if d.opts.ReadOnly {
		return
	}
	if err := d.grow(); err != nil {
		// It is as good as before.
		fmt.Fprintf(d.opts.Log, "the file system of the volume at %s can't be grown: %v\n", d.opts.Source, err)
	}
}

// grow makes a mounted file system as large as its device, if it lacks enough to matter.
func (d *Disk) grow() error {
	b, err := d.bounds()
	if err != nil || b.size-d.kind.size(b.head) < minSize {
		return err
	}
	return run(d.kind.grow(d.device, d.opts.At))
}

// mark is on a device whose file system is being made: what a crash left half-made is not
// taken for data. It is in the last bytes, which the file system gets when it is done: its
// maker writes wherever it may.
const mark = "argon: a file system is being made here"

const (
	markSize = 512
	// tail is what the file system doesn't get at first.
	tail = 64 << 10
)

// fileSystem finds the one that a device has. If it has nothing at all, it gets one.
func (d *Disk) fileSystem() (fileSystem, error) {
	b, err := d.bounds()
	if err != nil {
		return fileSystem{}, err
	}
	all := []fileSystem{ext4, xfs}
	marked := bytes.HasPrefix(b.end, []byte(mark))
	for _, kind := range all {
		// If the file system covers the last sector, what looks like the mark is a file's content.
		found := string(b.head[kind.at:kind.at+int64(len(kind.magic))]) == kind.magic
		if found && (!marked || kind.size(b.head) > b.size-markSize) {
			return kind, d.check(kind)
		}
	}
	if !marked {
		if err := d.isEmpty(b.size); err != nil {
			return fileSystem{}, err
		}
		if d.opts.ReadOnly {
			return fileSystem{}, errors.New("the volume is empty, and a read-only mount cannot create a file system: mount it read-write once")
		}
	}
	i := slices.IndexFunc(all, func(kind fileSystem) bool { return kind.name == cmp.Or(d.opts.Make, ext4.name) })
	if i < 0 {
		return fileSystem{}, fmt.Errorf("%q is no file system that could be made: ext4 and xfs are", d.opts.Make)
	}
	return all[i], d.make(all[i])
}

// bounds are how a device begins and ends, and its size in bytes.
type bounds struct {
	head, end []byte
	size      int64
}

func (d *Disk) bounds() (b bounds, err error) {
	f, err := os.Open(d.device)
	if err != nil {
		return b, err
	}
	defer f.Close()
	b.head, b.end = make([]byte, 4096), make([]byte, markSize)
	b.size, err = f.Seek(0, io.SeekEnd)
	if err == nil && b.size < minSize {
		return b, fmt.Errorf("it has %d bytes: a file system needs %d", b.size, minSize)
	}
	if err == nil {
		_, err = f.ReadAt(b.head, 0)
	}
	if err == nil {
		_, err = f.ReadAt(b.end, b.size-markSize)
	}
	if err != nil {
		return b, fmt.Errorf("reading it: %w", err)
	}
	return b, nil
}

// minSize is the least that a volume with files has, in bytes.
const minSize = 1 << 20

// check prepares an existing file system for mounting. XFS needs nothing: the kernel replays its
// log, and its superblock stores no mount options.
func (d *Disk) check(kind fileSystem) error {
	if kind.name != ext4.name {
		return nil
	}
	return d.checkExt4()
}

// make makes a file system. It counts from the moment that the mark is gone.
func (d *Disk) make(kind fileSystem) error {
	size, err := d.sign([]byte(mark))
	if err != nil {
		return err
	}
	if err := run(kind.make(d.device, strconv.FormatInt((size-tail)/1024, 10))); err != nil {
		return err
	}
	if err := d.first(kind); err != nil {
		return err
	}
	_, err = d.sign(nil)
	return err
}

// first puts a new file system in order. Some programs, such as databases, want a directory
// that is empty: what repairs need is made again when they do.
func (d *Disk) first(kind fileSystem) error {
	if err := d.mount(kind); err != nil {
		return err
	}
	err := os.Remove(filepath.Join(d.opts.At, "lost+found"))
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err == nil && d.opts.First != nil {
		err = d.opts.First(d.opts.At)
	}
	return errors.Join(err, unix.Unmount(d.opts.At, 0))
}

// sign writes the mark, or removes it, after all that was written before. It returns the
// device's size.
func (d *Disk) sign(text []byte) (int64, error) {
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
		_, err = f.WriteAt(append(text, make([]byte, markSize-len(text))...), size-markSize)
	}
	if err == nil {
		err = f.Sync()
	}
	if err != nil {
		return 0, fmt.Errorf("noting that its file system is made: %w", err)
	}
	return size, nil
}
