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

// Serve answers for the file that a volume is, until ctx ends. Mount has it run, in a process
// that holds nothing of what it serves: a file system that is unmounted when that process is
// killed would wait for its answers. So it lets go of all that is mounted below a directory.
func Serve(ctx context.Context, socket, below string, log *slog.Logger) error {
	if err := unix.Unmount(below, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("letting go of %s: %w", below, err)
	}
	v, err := connect(ctx, socket, log)
	if err != nil {
		return err
	}
	// What was asked for is answered, also when ctx has ended.
	f := &file{RawFileSystem: fuse.NewDefaultRawFileSystem(), ctx: context.WithoutCancel(ctx), volume: v}
	server, err := fuse.NewServer(f, fmt.Sprintf("/dev/fd/%d", fuseFD), &fuse.MountOptions{
		MaxWrite: maxRequest, MaxBackground: maxRequests, DisableXAttrs: true,
	})
	if err != nil {
		return fmt.Errorf("showing a volume as a file: %w", err)
	}
	ended := make(chan struct{})
	go func() { // ends with the process, if not before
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
	// fuseFD is where the process finds the file's end.
	fuseFD = 3
	// maxRequest bounds what is read or written at once, in bytes.
	maxRequest = 128 << 10
)

// maxRequests bounds how many are under way.
const maxRequests = 64

// file is the only one of its file system, whose root it is. Its names are those of the
// kernel's requests.
type file struct {
	fuse.RawFileSystem
	ctx    context.Context
	volume *volume
}

// status is an answer as the kernel has it.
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
		Ino: fuse.FUSE_ROOT_ID, Mode: unix.S_IFREG | 0o600, Nlink: 1, Size: uint64(f.volume.size.Load()), Blocks: uint64(f.volume.size.Load()) / 512, Blksize: 4096,
	}
	out.SetTimeout(time.Hour)
	return fuse.OK
}

// SetAttr implements fuse.RawFileSystem: who makes the file longer has heard that the volume has
// grown.
func (f *file) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	if size, ok := in.GetSize(); ok {
		if err := f.volume.grow(f.ctx, int64(size)); err != nil {
			f.volume.log.Warn("a volume does not grow", "err", err)
			return fuse.EINVAL
		}
	}
	return f.GetAttr(nil, nil, out)
}

// StatFs implements fuse.RawFileSystem.
func (f *file) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	out.Bsize = 4096 // what is given back is a multiple of it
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

// maxZero bounds one request for zeros, in bytes: their length has 32 bits.
const maxZero = 1 << 30

// Fallocate implements fuse.RawFileSystem: ranges become zeros, and give up their space.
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
