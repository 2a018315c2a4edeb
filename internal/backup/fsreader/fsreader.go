// Package fsreader reads the files in ext2, ext3, ext4 and XFS images, and in tar archives. It replays
// journals in memory, so a crash-consistent image shows the same files as it would when mounted.
//
// Images are untrusted. Memory use is bounded, and every long operation reads from the image, so the
// caller can cancel it by failing reads. The caller must validate names and detect directory cycles.
// docs/decisions/0107-backup-files.md explains why this package exists.
package fsreader

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sort"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// MaxEntries limits the number of entries in a directory or an archive.
	MaxEntries = 1 << 20

	maxDirBytes = 64 << 20
	// maxExtents limits both the extents of a file and the tree nodes that describe them.
	maxExtents     = 1 << 20
	maxReplayBytes = 128 << 20
	copyBufferSize = 8 << 20
)

var (
	le = binary.LittleEndian
	be = binary.BigEndian

	errJournalSize = errors.New("the journal holds too many changes")
)

func corrupt(structure string) error { return fmt.Errorf("corrupt file system: invalid %s", structure) }

// File is an inode of any type.
type File struct {
	// Inode is 0 if the inode number is unknown.
	Inode uint64
	// Mode holds the type and the permissions, as in stat(2).
	Mode            uint16
	UID, GID, Links uint32
	Size            int64
	ModTime         time.Time
	// ReadDir returns the entries of a directory in any order. They may include "." and "..".
	ReadDir func() ([]Entry, error)
	// Copy writes the content of a regular file, or the target of a symbolic link. It writes exactly
	// Size bytes or fails.
	Copy func(io.Writer) error
}

// Type returns the S_IFMT bits of the mode.
func (f *File) Type() uint16 { return f.Mode & unix.S_IFMT }

// IsDir reports whether f is a directory.
func (f *File) IsDir() bool { return f.Type() == unix.S_IFDIR }

// Readlink returns the target of a symbolic link.
func (f *File) Readlink() (string, error) {
	target, err := f.content(unix.PathMax)
	return string(target), err
}

func (f *File) content(limit int64) ([]byte, error) {
	if f.Size < 0 || f.Size > limit {
		return nil, fmt.Errorf("inode %d has %d bytes (limit %d)", f.Inode, f.Size, limit)
	}
	b := bytes.NewBuffer(make([]byte, 0, f.Size))
	err := f.Copy(b)
	return b.Bytes(), err
}

// Entry is a directory entry.
type Entry struct {
	Name string
	Stat func() (*File, error)
}

// directory collects the entries of a directory.
type directory struct {
	stat    func(inode uint64) (*File, error)
	entries []Entry
}

func (d *directory) add(name []byte, inode uint64) error {
	if len(d.entries) == MaxEntries {
		return fmt.Errorf("directory has more than %d entries", MaxEntries)
	}
	stat := d.stat
	d.entries = append(d.entries, Entry{string(name), func() (*File, error) { return stat(inode) }})
	return nil
}

// FS is an open file system.
type FS struct {
	Root *File
	// ReplayErr is the reason why the journal was not replayed in full. If it is set, recently changed
	// files may be missing or have wrong content.
	ReplayErr error
}

// Probe returns a function that opens the file system on a device, or nil if the device has no
// supported file system.
func Probe(dev io.ReaderAt) (open func() (FS, error), err error) {
	head, err := read(dev, 0, 2048)
	switch {
	case err != nil:
		return nil, err
	case string(head[:4]) == "XFSB" && be.Uint16(head[100:])&0xf == 5:
		return func() (FS, error) { return openXFS(dev, head) }, nil
	case le.Uint16(head[extSuperOffset+0x38:]) == 0xef53:
		return func() (FS, error) { return openExt(dev) }, nil
	}
	return nil, nil
}

func read(dev io.ReaderAt, off, length int64) ([]byte, error) {
	p := make([]byte, length)
	return p, readFull(dev, p, off)
}

func readFull(dev io.ReaderAt, p []byte, off int64) error {
	n, err := dev.ReadAt(p, off)
	switch {
	case n == len(p):
		return nil
	case err == io.EOF: // A wrapped io.EOF comes from a broken connection.
		return corrupt("block address")
	}
	return err
}

// extent maps a range of a file to a range of the device. All values are in bytes.
type extent struct{ off, deviceOff, length int64 }

func (e extent) end() int64 { return e.off + e.length }

// extentMap lists the written extents of a file in order. The rest of the file reads as zeros.
type extentMap struct {
	extents []extent
	nodes   int
}

func (m *extentMap) add(e extent) error {
	last := &extent{}
	if n := len(m.extents); n > 0 {
		last = &m.extents[n-1]
	}
	switch {
	case e.off < last.end() || e.end() <= e.off:
		return corrupt("extent")
	case last.length > 0 && e.off == last.end() && e.deviceOff == last.deviceOff+last.length:
		last.length += e.length
	case len(m.extents) == maxExtents:
		return fmt.Errorf("file has more than %d extents", maxExtents)
	default:
		m.extents = append(m.extents, e)
	}
	return nil
}

// readNode reads a node of the file's extent tree.
func (m *extentMap) readNode(dev io.ReaderAt, off, length int64) ([]byte, error) {
	if m.nodes++; m.nodes > maxExtents {
		return nil, corrupt("extent tree")
	}
	return read(dev, off, length)
}

// from returns the extents that end after off.
func (m *extentMap) from(off int64) []extent {
	return m.extents[sort.Search(len(m.extents), func(i int) bool { return m.extents[i].end() > off }):]
}

// readAt fills p with the file's content at off.
func (m *extentMap) readAt(dev io.ReaderAt, p []byte, off int64) error {
	clear(p)
	for _, e := range m.from(off) {
		start, end := max(e.off, off), min(e.end(), off+int64(len(p)))
		if start >= end {
			break
		}
		if err := readFull(dev, p[start-off:end-off], e.deviceOff+start-e.off); err != nil {
			return err
		}
	}
	return nil
}

// copy writes the first size bytes of the file.
func (m *extentMap) copy(w io.Writer, dev io.ReaderAt, size int64) error {
	buf := make([]byte, min(size, copyBufferSize))
	for off := int64(0); off < size; off += int64(len(buf)) {
		buf = buf[:min(int64(len(buf)), size-off)]
		if err := m.readAt(dev, buf, off); err != nil {
			return err
		}
		if _, err := w.Write(buf); err != nil {
			return err
		}
	}
	return nil
}

// copyInline writes size bytes: data, truncated or padded with zeros.
func copyInline(w io.Writer, data []byte, size int64) error {
	m := extentMap{extents: []extent{{length: int64(len(data))}}}
	return m.copy(w, bytes.NewReader(data), size)
}

// overlay is a device in which the blocks from a journal replace the original blocks.
type overlay struct {
	base      io.ReaderAt
	blockSize int64
	blocks    map[int64][]byte // by block number
}

func (o *overlay) size() int64 { return int64(len(o.blocks)) * o.blockSize }

// ReadAt implements io.ReaderAt.
func (o *overlay) ReadAt(p []byte, off int64) (int, error) {
	n, err := o.base.ReadAt(p, off)
	for done := int64(0); done < int64(n); {
		skip := (off + done) % o.blockSize
		if block := o.blocks[(off+done)/o.blockSize]; block != nil {
			copy(p[done:n], block[skip:])
		}
		done += o.blockSize - skip
	}
	return n, err
}
