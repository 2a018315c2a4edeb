// Package layer implements the on-disk format of a replica and the operations on its files.
//
// It contains the superblock, the layers and their tables, the block map, the ordering of copies
// and moves between layers, checksums, and the file system interface. The real file system is here,
// and simfs simulates one with power failures. Package replica decides who may write and when a
// replica can be trusted.
//
// The format is described in docs/internals/replication.md, "On disk".
package layer

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// FS is a file system. Names are slash-separated paths. It is safe for concurrent use.
type FS interface {
	MkdirAll(dir string) error
	// Open opens a file for reading and writing. If create is set, it creates a missing file.
	Open(name string, create bool) (File, error)
	Rename(from, to string) error
	RemoveAll(name string) error
	// ReadDir returns the sorted names in a directory.
	ReadDir(dir string) ([]string, error)
	// SyncDir makes a directory's entries durable.
	SyncDir(dir string) error
	// Free returns the number of bytes that can still be written under dir.
	Free(dir string) (uint64, error)
}

// File is an open file. It is safe for concurrent use.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// ReadCached fills p if that requires no disk I/O, and reports whether it did.
	ReadCached(p []byte, off int64) bool
	Truncate(size int64) error
	// Sync makes the content and size durable, like fdatasync.
	Sync() error
	// Punch deallocates a range, which then reads as zeros.
	Punch(off, n int64) error
	// NextData returns the first data extent at or after off. The bytes before it read as zeros. ok
	// is false if there is none.
	NextData(off int64) (start, end int64, ok bool, err error)
	// HasData reports whether a range is more than a hole. Unlike NextData, it need not scan to the end of an extent.
	HasData(off, n int64) (bool, error)
	// Share reflinks a range from another file in the same file system, and reports whether it
	// succeeded. After a failure the range's content is undefined.
	Share(from File, off, n int64) bool
	// Size returns the file's size in bytes.
	Size() (int64, error)
	// Used returns the number of bytes allocated to the file.
	Used() (int64, error)
}

// IsFull reports whether err means that the disk is full or the file is too large for the file
// system.
func IsFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

// OS is the real file system.
type OS struct{}

type osFile struct {
	*os.File
	ahead *readAhead
}

// MkdirAll creates a directory and its parents, accessible only to this user.
func (OS) MkdirAll(dir string) error { return os.MkdirAll(dir, 0o700) }

// Open opens a file for reading and writing.
func (OS) Open(name string, create bool) (File, error) {
	flags := os.O_RDWR
	if create {
		flags |= os.O_CREATE
	}
	f, err := os.OpenFile(name, flags, 0o600)
	if err != nil {
		return nil, err
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM) // advisory, so errors are ignored; see readAhead
	return osFile{f, &readAhead{}}, nil
}

// Rename renames a file or directory.
func (OS) Rename(from, to string) error { return os.Rename(from, to) }

// RemoveAll deletes a file, or a directory and its contents.
func (OS) RemoveAll(name string) error { return os.RemoveAll(name) }

// ReadDir lists the names in a directory.
func (OS) ReadDir(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, nil
}

// SyncDir makes a directory's entries durable.
func (OS) SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}

// Free returns the number of bytes that an unprivileged user can still write under dir.
func (OS) Free(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("statfs %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// ReadCached reads with RWF_NOWAIT. It returns false, leaving the read to ReadAt, if the file
// system does not support the flag or a page is not cached.
func (f osFile) ReadCached(p []byte, off int64) bool {
	n, err := unix.Preadv2(int(f.Fd()), [][]byte{p}, off, unix.RWF_NOWAIT)
	// If this read calls for read-ahead, report a cache miss so that the caller uses ReadAt.
	// Read-ahead may block on the disk, which ReadCached must not do.
	return err == nil && n == len(p) && f.ahead.recordIfNoPrefetch(off, int64(n))
}

func (f osFile) ReadAt(p []byte, off int64) (int, error) {
	for s := f.ahead.next(off, int64(len(p))); s.len() > 0; s.from += readAheadStep {
		_ = unix.Fadvise(int(f.Fd()), s.from, min(readAheadStep, s.len()), unix.FADV_WILLNEED)
	}
	return f.File.ReadAt(p, off)
}

// writebackThreshold is the minimum size, in bytes, of a write for which writeback starts
// immediately. Without early writeback, a stream of large writes would accumulate in memory while
// the disk is idle, and the next flush by any client would wait for all of it.
const writebackThreshold = 256 << 10

// writeStep bounds the size of one write system call, in bytes. Larger writes make the page cache
// use large folios (groups of pages). On each later small write to such a folio, ext4 visits every
// block of the folio. That overhead accounted for half of the CPU time of random writes on Linux
// 6.18.
const writeStep = 64 << 10

func (f osFile) WriteAt(p []byte, off int64) (int, error) {
	done := 0
	for done < len(p) {
		n, err := f.File.WriteAt(p[done:min(done+writeStep, len(p))], off+int64(done))
		done += n
		if err != nil {
			return done, err
		}
	}
	if done >= writebackThreshold { // the next sync reports any error
		_ = unix.SyncFileRange(int(f.Fd()), off, int64(done), unix.SYNC_FILE_RANGE_WRITE)
	}
	return done, nil
}

func (f osFile) Sync() error { return unix.Fdatasync(int(f.Fd())) }

func (f osFile) NextData(off int64) (start, end int64, ok bool, err error) {
	// lseek moves the file offset, which nothing else uses.
	start, err = unix.Seek(int(f.Fd()), off, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return 0, 0, false, nil
	}
	if err == nil {
		end, err = unix.Seek(int(f.Fd()), start, unix.SEEK_HOLE)
	}
	return start, end, err == nil, err
}

func (f osFile) HasData(off, n int64) (bool, error) {
	start, err := unix.Seek(int(f.Fd()), off, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return false, nil
	}
	return start < off+n, err
}

func (f osFile) Punch(off, n int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
}

// Share requests a reflink, which XFS and Btrfs support.
func (f osFile) Share(from File, off, n int64) bool {
	src, ok := from.(osFile)
	return ok && unix.IoctlFileCloneRange(int(f.Fd()), &unix.FileCloneRange{
		Src_fd: int64(src.Fd()), Src_offset: uint64(off), Src_length: uint64(n), Dest_offset: uint64(off),
	}) == nil
}

func (f osFile) Size() (int64, error) {
	st, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

func (f osFile) Used() (int64, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return 0, err
	}
	return st.Blocks * 512, nil
}
