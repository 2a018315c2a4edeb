package storetest

import (
	"sync/atomic"
	"syscall"

	"github.com/argon-cluster/argon/internal/volume/layer"
)

// Disk is a file system with injectable faults.
type Disk struct {
	layer.FS
	// Full makes writes fail with ENOSPC. Broken makes syncs fail, and Unreadable makes reads fail.
	Full, Broken, Unreadable atomic.Bool
	nextSync                 atomic.Pointer[func() error]
}

type diskFile struct {
	layer.File
	disk *Disk
}

// OnNextSync makes the next file sync call the given function instead of syncing.
func (d *Disk) OnNextSync(do func() error) { d.nextSync.Store(&do) }

// Open implements layer.FS.
func (d *Disk) Open(name string, create bool) (layer.File, error) {
	f, err := d.FS.Open(name, create)
	if err != nil {
		return nil, err
	}
	return diskFile{f, d}, nil
}

// Free implements layer.FS.
func (d *Disk) Free(dir string) (uint64, error) {
	if d.Full.Load() {
		return 0, nil
	}
	return d.FS.Free(dir)
}

// ReadAt implements layer.File.
func (f diskFile) ReadAt(p []byte, off int64) (int, error) {
	if f.disk.Unreadable.Load() {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(p, off)
}

// ReadCached implements layer.File.
func (f diskFile) ReadCached(p []byte, off int64) bool {
	return !f.disk.Unreadable.Load() && f.File.ReadCached(p, off)
}

// WriteAt implements layer.File.
func (f diskFile) WriteAt(p []byte, off int64) (int, error) {
	if f.disk.Full.Load() {
		return 0, syscall.ENOSPC
	}
	return f.File.WriteAt(p, off)
}

// Punch implements layer.File. Punching a hole may need space for the file's extent list.
func (f diskFile) Punch(off, n int64) error {
	if f.disk.Full.Load() {
		return syscall.ENOSPC
	}
	return f.File.Punch(off, n)
}

// Sync implements layer.File.
func (f diskFile) Sync() error {
	if do := f.disk.nextSync.Swap(nil); do != nil {
		return (*do)()
	}
	if f.disk.Broken.Load() {
		return syscall.EIO
	}
	return f.File.Sync()
}
