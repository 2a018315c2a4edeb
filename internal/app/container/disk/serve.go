package disk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
)

// Serve serves a volume as a FUSE file until ctx is done.
//
// Mount runs Serve in a separate process. That process must hold no reference to a file system that
// is stored on the volume. Otherwise, killing the process would trigger an unmount, and the unmount
// would wait for replies from the killed process. Serve therefore first detaches all mounts under
// the directory that the "below" argument names.
func Serve(ctx context.Context, socket, below string, log *slog.Logger) error {
	if err := unix.Unmount(below, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("detach mounts under %s: %w", below, err)
	}
	v, err := connect(ctx, socket, log)
	if err != nil {
		return err
	}
	// Requests in flight are completed even after ctx is done.
	f := &file{RawFileSystem: fuse.NewDefaultRawFileSystem(), ctx: context.WithoutCancel(ctx), volume: v}
	server, err := fuse.NewServer(f, fmt.Sprintf("/dev/fd/%d", fuseFD), &fuse.MountOptions{
		MaxWrite: maxRequest, MaxBackground: maxRequests, DisableXAttrs: true,
	})
	if err != nil {
		return fmt.Errorf("create FUSE server: %w", err)
	}
	ended := make(chan struct{})
	go func() { // returns at process exit at the latest
		server.Serve()
		close(ended)
	}()
	select {
	case <-ctx.Done():
	case <-ended:
	}
	return nil
}

const (
	// fuseFD is the inherited descriptor of /dev/fuse.
	fuseFD = 3
	// maxRequest is the maximum size of a read or write, in bytes.
	maxRequest = 128 << 10
)

// maxRequests limits the number of requests in flight.
const maxRequests = 64

// file is a FUSE file system that consists of a single file, mounted as its root. Its methods are
// named after the kernel's FUSE requests.
type file struct {
	fuse.RawFileSystem
	ctx    context.Context
	volume *volume
}

// status converts an error to a FUSE status.
func status(err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	if errno := nbdclient.Errno(err); errno != 0 {
		return fuse.Status(errno)
	}
	return fuse.EIO
}

// GetAttr implements fuse.RawFileSystem.
func (f *file) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = fuse.Attr{
		Ino: fuse.FUSE_ROOT_ID, Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: uint64(f.volume.size.Load()),
		Blocks: uint64(f.volume.size.Load()) / 512, Blksize: 4096,
	}
	out.SetTimeout(time.Hour)
	return fuse.OK
}

// SetAttr implements fuse.RawFileSystem. Extending the file signals that the volume has grown.
func (f *file) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if size, ok := in.GetSize(); ok {
		if err := f.volume.grow(f.ctx, int64(size)); err != nil {
			f.volume.log.Warn("failed to grow volume", "err", err)
			return fuse.EINVAL
		}
	}
	return f.GetAttr(nil, nil, out)
}

// StatFs implements fuse.RawFileSystem.
func (f *file) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	out.Bsize = 4096 // the discard granularity
	return fuse.OK
}

// Open implements fuse.RawFileSystem.
func (f *file) Open(_ <-chan struct{}, _ *fuse.OpenIn, _ *fuse.OpenOut) fuse.Status { return fuse.OK }

// Read implements fuse.RawFileSystem.
func (f *file) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	n := min(int64(len(buf)), f.volume.size.Load()-int64(in.Offset))
	if n <= 0 {
		return fuse.ReadResultData(nil), fuse.OK
	}
	err := f.volume.do(f.ctx, &nbdclient.Call{Command: proto.CmdRead, Data: buf[:n], Off: int64(in.Offset)})
	return fuse.ReadResultData(buf[:n]), status(err)
}

// Write implements fuse.RawFileSystem.
func (f *file) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	err := f.volume.do(f.ctx, &nbdclient.Call{Command: proto.CmdWrite, Data: data, Off: int64(in.Offset)})
	return uint32(len(data)), status(err)
}

// Fsync implements fuse.RawFileSystem.
func (f *file) Fsync(<-chan struct{}, *fuse.FsyncIn) fuse.Status {
	return status(f.volume.do(f.ctx, &nbdclient.Call{Command: proto.CmdFlush}))
}

// Flush implements fuse.RawFileSystem.
func (f *file) Flush(<-chan struct{}, *fuse.FlushIn) fuse.Status { return fuse.OK }

// maxZero is the maximum size of a write-zeroes request, in bytes. NBD lengths have 32 bits.
const maxZero = 1 << 30

// Fallocate implements fuse.RawFileSystem. It zeroes and deallocates a range.
func (f *file) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	if in.Mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) == 0 {
		return fuse.ENOTSUP
	}
	for off, end := int64(in.Offset), min(int64(in.Offset+in.Length), f.volume.size.Load()); off < end; {
		n := min(maxZero, end-off)
		if err := f.volume.do(f.ctx, &nbdclient.Call{Command: proto.CmdWriteZeroes, Off: off, Len: n}); err != nil {
			return status(err)
		}
		off += n
	}
	return fuse.OK
}
