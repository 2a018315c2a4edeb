package harness

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Device is a block device that can be made slow, hang or fail. It is a loop device backed by a
// FUSE file that this process serves.
type Device struct {
	// Path is the device node.
	Path string
	// Delay is the extra latency of each flush, in nanoseconds.
	Delay atomic.Int64
	// Hangs and Fails apply to all requests.
	Hangs, Fails atomic.Bool
}

// NewDevice creates an empty block device of the given size in bytes. Call NewDevice before
// starting the cluster, so that the test's cleanup removes the device after it has stopped the
// cluster.
func NewDevice(t testing.TB, size int64) *Device {
	t.Helper()
	NeedRoot(t)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	data, err := os.Create(filepath.Join(t.TempDir(), "data"))
	check(cmp.Or(err, data.Truncate(size)))
	d, top, at := &Device{}, &fs.Inode{}, t.TempDir()
	_, err = fs.Mount(at, top, &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: true}})
	check(err)
	t.Cleanup(func() { _ = unix.Unmount(at, unix.MNT_FORCE|unix.MNT_DETACH) })
	top.AddChild("disk", top.NewPersistentInode(context.Background(), &deviceFile{of: d, data: data, size: size}, fs.StableAttr{}), false)
	out, err := exec.Command("losetup", "--find", "--show", filepath.Join(at, "disk")).Output()
	check(err)
	d.Path = strings.TrimSpace(string(out))
	t.Cleanup(func() { _ = exec.Command("losetup", "--detach", d.Path).Run() })
	// Unblock the device before any cleanup runs, because a process blocked on it cannot exit.
	context.AfterFunc(t.Context(), func() { d.Hangs.Store(false) })
	return d
}

type deviceFile struct {
	fs.Inode
	of   *Device
	data *os.File
	size int64
}

// do executes a request, applying the injected faults.
func (f *deviceFile) do(request func([]byte, int64) (int, error), p []byte, off int64) (int, syscall.Errno) {
	for f.of.Hangs.Load() {
		time.Sleep(20 * time.Millisecond)
	}
	if f.of.Fails.Load() {
		return 0, syscall.EIO
	}
	n, err := request(p, off)
	return n, fs.ToErrno(err)
}

func (f *deviceFile) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = 0o600, uint64(f.size)
	return 0
}

func (f *deviceFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0
}

func (f *deviceFile) Read(_ context.Context, _ fs.FileHandle, to []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	n, errno := f.do(f.data.ReadAt, to, off)
	return fuse.ReadResultData(to[:n]), errno
}

func (f *deviceFile) Write(_ context.Context, _ fs.FileHandle, from []byte, off int64) (uint32, syscall.Errno) {
	n, errno := f.do(f.data.WriteAt, from, off)
	return uint32(n), errno
}

func (f *deviceFile) Allocate(_ context.Context, _ fs.FileHandle, off, size uint64, mode uint32) syscall.Errno {
	return fs.ToErrno(unix.Fallocate(int(f.data.Fd()), mode, int64(off), int64(size)))
}

func (f *deviceFile) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	time.Sleep(time.Duration(f.of.Delay.Load()))
	_, errno := f.do(f.data.WriteAt, nil, 0)
	return errno
}
