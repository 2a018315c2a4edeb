// Package simfs is a deterministic, in-memory file system for simulations. It loses data in the
// same ways as a real file system. A crash can drop all or part of the unsynced data, and can leave
// torn pages. A failed fsync loses data permanently, even though reads still return that data.
//
// The package implements layer.FS with fault injection, and knows nothing about the stored content.
package simfs

import (
	"bytes"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/argon-cluster/argon/internal/volume/layer"
)

const (
	page   = 4096
	sector = 512
)

// FS is a simulated file system. Its file and directory operations are safe for concurrent use, but
// the fields that inject faults are not.
type FS struct {
	mu   sync.Mutex
	rng  *rand.Rand
	root *inode

	// Full makes writes to unallocated pages fail.
	Full bool
	// FailWrite makes the next write fail with EIO. FailSync does the same for the next sync.
	FailWrite, FailSync bool
	// Reflinks lets files share blocks.
	Reflinks bool
	// Crashes is the number of calls to Crash.
	Crashes int
}

// inode is a file or a directory.
type inode struct {
	// A directory's current and durable entries.
	names, synced map[string]*inode

	// A file's current and durable content.
	now, disk []byte
	dirty     map[int]bool   // pages where now and disk differ; the value is true if a failed sync lost the page
	backed    map[int]bool   // allocated pages
	earlier   map[int][]byte // each page's durable content before the last sync that changed it
}

// New returns an empty file system. rng determines what survives a crash.
func New(rng *rand.Rand) *FS { return &FS{rng: rng, root: newDir()} }

func newDir() *inode { return &inode{names: map[string]*inode{}, synced: map[string]*inode{}} }

func (n *inode) isDir() bool { return n.names != nil }

func (f *FS) find(name string) (*inode, error) {
	n := f.root
	for part := range strings.SplitSeq(strings.Trim(path.Clean(name), "/"), "/") {
		if part == "" || part == "." {
			continue
		}
		if !n.isDir() || n.names[part] == nil {
			return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
		}
		n = n.names[part]
	}
	return n, nil
}

// MkdirAll creates a directory and its parents.
func (f *FS) MkdirAll(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.root
	for part := range strings.SplitSeq(strings.Trim(path.Clean(dir), "/"), "/") {
		if n.names[part] == nil {
			n.names[part] = newDir()
		}
		n = n.names[part]
	}
	return nil
}

// Open opens a file.
func (f *FS) Open(name string, create bool) (layer.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	dir, err := f.find(path.Dir(name))
	if err != nil {
		return nil, err
	}
	n := dir.names[path.Base(name)]
	if n == nil {
		if !create {
			return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
		}
		n = &inode{dirty: map[int]bool{}, backed: map[int]bool{}, earlier: map[int][]byte{}}
		dir.names[path.Base(name)] = n
	}
	return &file{fs: f, n: n}, nil
}

// Rename renames a file or directory, replacing any file or empty directory at the destination.
func (f *FS) Rename(from, to string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	src, err := f.find(path.Dir(from))
	if err != nil {
		return err
	}
	dst, err := f.find(path.Dir(to))
	if err != nil {
		return err
	}
	n := src.names[path.Base(from)]
	if n == nil {
		return &fs.PathError{Op: "rename", Path: from, Err: fs.ErrNotExist}
	}
	if old := dst.names[path.Base(to)]; old != nil && old.isDir() && len(old.names) > 0 {
		return &fs.PathError{Op: "rename", Path: to, Err: syscall.ENOTEMPTY}
	}
	delete(src.names, path.Base(from))
	dst.names[path.Base(to)] = n
	return nil
}

// RemoveAll deletes a name and everything below it.
func (f *FS) RemoveAll(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if dir, err := f.find(path.Dir(name)); err == nil {
		delete(dir.names, path.Base(name))
	}
	return nil
}

// ReadDir lists names, sorted.
func (f *FS) ReadDir(dir string) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(dir)
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(n.names)), nil
}

// SyncDir makes the names in a directory survive a crash.
func (f *FS) SyncDir(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(dir)
	if err != nil {
		return err
	}
	n.synced = maps.Clone(n.names)
	return nil
}

// Free returns the number of bytes that can be written.
func (f *FS) Free(string) (uint64, error) {
	if f.Full {
		return 0, nil
	}
	return 1 << 40, nil
}

// Rot silently corrupts one byte of a file, simulating bit rot.
func (f *FS) Rot(name string, off int64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(name)
	if err != nil {
		return err
	}
	n.now[off] ^= 0xff
	n.disk[off], n.backed[int(off/page)] = n.now[off], true
	return nil
}

// Corruption is a way in which a disk silently returns wrong data.
type Corruption int

// These are the kinds of Corruption.
const (
	BitFlip Corruption = iota
	// LostWrite brings back a page's previous content, and TornWrite does so for its first sectors.
	LostWrite
	TornWrite
	// MisdirectedWrite overwrites a page with other data from the same file.
	MisdirectedWrite
	// Corruptions is the number of kinds.
	Corruptions
)

// Corrupt damages a random page of a file, and reports whether the content has changed. It spares dirty pages, which
// are never read from the disk.
func (f *FS) Corrupt(name string, how Corruption) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(name)
	if err != nil || len(n.now) == 0 || len(n.now) != len(n.disk) {
		return false
	}
	p := f.rng.IntN(len(n.now)) / page
	if _, dirty := n.dirty[p]; dirty {
		return false
	}
	content, earlier := n.disk[p*page:min((p+1)*page, len(n.disk))], n.earlier[p]
	switch how {
	case BitFlip:
		content[f.rng.IntN(len(content))] ^= 1 << f.rng.IntN(8)
	case LostWrite:
		copy(content, earlier)
	case TornWrite:
		copy(content, earlier[:min(len(earlier), (1+f.rng.IntN(7))*sector)])
	case MisdirectedWrite:
		copy(content, n.now[f.rng.IntN(len(n.now))/sector*sector:])
	}
	changed := !bytes.HasPrefix(n.now[p*page:], content)
	copy(n.now[p*page:], content)
	if changed {
		n.backed[p] = slices.ContainsFunc(content, func(b byte) bool { return b != 0 })
	}
	return changed
}

// Crash simulates a power failure. Each unsynced change survives or is lost at random.
func (f *FS) Crash() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Crashes++
	f.crash(f.root)
	f.FailWrite, f.FailSync = false, false
}

func (f *FS) crash(n *inode) {
	if !n.isDir() {
		f.crashFile(n)
		return
	}
	if f.rng.IntN(2) == 0 {
		n.names = maps.Clone(n.synced)
	}
	n.synced = maps.Clone(n.names)
	for _, name := range slices.Sorted(maps.Keys(n.names)) {
		f.crash(n.names[name])
	}
}

func (f *FS) crashFile(n *inode) {
	if len(n.now) != len(n.disk) && f.rng.IntN(2) == 0 {
		n.now = resized(n.now, len(n.disk))
	}
	n.disk = resized(n.disk, len(n.now))
	for _, p := range slices.Sorted(maps.Keys(n.dirty)) {
		lost := n.dirty[p]
		keep := f.rng.IntN(3) // 0 keeps nothing, 1 the whole page, and 2 random sectors
		for off := p * page; off < min((p+1)*page, len(n.now)); off += sector {
			end := min(off+sector, len(n.now))
			if !lost && (keep == 1 || keep == 2 && f.rng.IntN(2) == 0) {
				copy(n.disk[off:end], n.now[off:end])
			}
		}
		// A page stays allocated if the crash undid the hole punch that freed it.
		if slices.ContainsFunc(n.disk[min(p*page, len(n.disk)):min((p+1)*page, len(n.disk))], func(b byte) bool { return b != 0 }) {
			n.backed[p] = true
		}
	}
	n.now = slices.Clone(n.disk)
	clear(n.dirty)
}

func resized(b []byte, n int) []byte {
	if n <= len(b) {
		return slices.Clone(b[:n])
	}
	return append(slices.Clone(b), make([]byte, n-len(b))...)
}

type file struct {
	fs *FS
	n  *inode
}

func (h *file) Close() error { return nil }

func (h *file) ReadAt(p []byte, off int64) (int, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if off+int64(len(p)) > int64(len(h.n.now)) {
		return copy(p, h.n.now[min(off, int64(len(h.n.now))):]), io.EOF
	}
	return copy(p, h.n.now[off:]), nil
}

func (h *file) ReadCached([]byte, int64) bool { return false }

func (h *file) WriteAt(p []byte, off int64) (int, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if h.fs.FailWrite {
		h.fs.FailWrite = false
		return 0, syscall.EIO
	}
	for i := 0; h.fs.Full && i < len(p); i += sector {
		if !h.n.backed[(int(off)+i)/page] {
			// The sectors before the first unallocated page are still written.
			h.put(p[:i], off)
			return i, syscall.ENOSPC
		}
	}
	h.put(p, off)
	return len(p), nil
}

func (h *file) put(p []byte, off int64) {
	if end := int(off) + len(p); end > len(h.n.now) {
		h.n.now = resized(h.n.now, end)
	}
	copy(h.n.now[off:], p)
	h.touch(off, int64(len(p)))
}

// touch marks pages as dirty. A page lost by a failed sync can become durable again once it is
// rewritten.
func (h *file) touch(off, n int64) {
	for p := int(off / page); int64(p)*page < off+n; p++ {
		h.n.dirty[p], h.n.backed[p] = false, true
	}
}

func (h *file) Truncate(size int64) error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	h.n.now = resized(h.n.now, int(size))
	return nil
}

func (h *file) Punch(off, n int64) error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	clear(h.n.now[off : off+n])
	h.touch(off, n)
	for p := int((off + page - 1) / page); int64(p+1)*page <= off+n; p++ {
		delete(h.n.backed, p)
	}
	return nil
}

func (h *file) NextData(off int64) (start, end int64, ok bool, err error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	size := int64(len(h.n.now))
	for start = off; start < size && !h.n.backed[int(start/page)]; {
		start = (start/page + 1) * page
	}
	if start >= size {
		return 0, 0, false, nil
	}
	for end = start; end < size && h.n.backed[int(end/page)]; {
		end = (end/page + 1) * page
	}
	return start, min(end, size), true, nil
}

func (h *file) HasData(off, n int64) (bool, error) {
	start, _, ok, err := h.NextData(off)
	return ok && start < off+n, err
}

// Share simulates a reflink by copying the range. The result differs from a real reflink only in
// space usage.
func (h *file) Share(from layer.File, off, n int64) bool {
	src, ok := from.(*file)
	if !ok || !h.fs.Reflinks {
		return false
	}
	shared := make([]byte, n)
	if _, err := src.ReadAt(shared, off); err != nil {
		return false
	}
	_, err := h.WriteAt(shared, off)
	return err == nil
}

func (h *file) Size() (int64, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	return int64(len(h.n.now)), nil
}

func (h *file) Used() (int64, error) {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	return int64(len(h.n.backed)) * page, nil
}

// Sync writes all dirty pages. As on Linux, a failure loses those pages and the next sync succeeds
// without them.
func (h *file) Sync() error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if h.fs.FailSync {
		h.fs.FailSync = false
		for p := range h.n.dirty {
			h.n.dirty[p] = true
		}
		return syscall.EIO
	}
	h.n.disk = resized(h.n.disk, len(h.n.now))
	for p, lost := range h.n.dirty {
		if !lost {
			h.n.earlier[p] = slices.Clone(h.n.disk[p*page : min((p+1)*page, len(h.n.disk))])
			copy(h.n.disk[p*page:], h.n.now[p*page:min((p+1)*page, len(h.n.now))])
			delete(h.n.dirty, p)
		}
	}
	return nil
}
