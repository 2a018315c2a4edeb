// Package diskfs exposes disks to a sandboxed program as read-only files in a FUSE file system. The
// program needs no permissions on the underlying files, devices or volumes.
package diskfs

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Mount exposes the disks as files. It returns a path for each disk, and a function that unmounts
// them. Only the caller can access the paths, except that a caller running as root also grants
// access to the given Unix group.
func Mount(group uint32, disks []*io.SectionReader) (paths []string, cleanup func(), err error) {
	privateDir, err := os.MkdirTemp("/tmp", "argon-disks-") // TMPDIR may be inaccessible to the sandbox.
	if err != nil {
		return nil, nil, err
	}
	mountpoint, root, top := filepath.Join(privateDir, "disks"), os.Geteuid() == 0, &fs.Inode{}
	remove := func() { _, _ = os.Remove(mountpoint), os.Remove(privateDir) }
	if err = os.Mkdir(mountpoint, 0o700); err == nil && root {
		err = errors.Join(os.Chown(privateDir, 0, int(group)), os.Chmod(privateDir, 0o710))
	}
	var server *fuse.Server
	if err == nil {
		server, err = fs.Mount(mountpoint, top, &fs.Options{MountOptions: fuse.MountOptions{DirectMountStrict: root, AllowOther: root}})
	}
	if err != nil {
		remove()
		return nil, nil, err
	}
	for i, d := range disks {
		top.AddChild(strconv.Itoa(i), top.NewPersistentInode(context.Background(), &file{disk: d}, fs.StableAttr{}), false)
		paths = append(paths, filepath.Join(mountpoint, strconv.Itoa(i)))
	}
	return paths, func() { unmount(server, mountpoint); remove() }, nil
}

// unmount unmounts the FUSE file system, by force if permitted. Force is needed because a container
// that started while the file system was mounted has a copy of the mount, and a normal unmount
// would wait for that copy.
func unmount(server *fuse.Server, mountpoint string) {
	if syscall.Unmount(mountpoint, syscall.MNT_FORCE|syscall.MNT_DETACH) == nil {
		server.Wait()
		return
	}
	_ = server.Unmount()
}

// file is a read-only view of a disk.
type file struct {
	fs.Inode
	disk *io.SectionReader
}

// Getattr implements fs.NodeGetattrer.
func (f *file) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = 0o444, uint64(f.disk.Size())
	return 0
}

// Open implements fs.NodeOpener.
func (f *file) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_KEEP_CACHE, 0
}

// Read implements fs.NodeReader.
func (f *file) Read(_ context.Context, _ fs.FileHandle, to []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	n, err := f.disk.ReadAt(to, off)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, syscall.EIO
	}
	return fuse.ReadResultData(to[:n]), 0
}
