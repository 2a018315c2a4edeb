// Package nfsmount mounts shares with the kernel's NFS client, and aborts the I/O of mounts whose
// share is unreachable. Abort and Sync also work on CephFS. Mount options belong in package share.
package nfsmount

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/share"
)

// Available reports whether the kernel has an NFS 4 client. It loads the kernel module if
// necessary, and requires CAP_SYS_ADMIN.
func Available() bool {
	fd, err := unix.Fsopen(share.FileSystemType, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return false
	}
	_ = unix.Close(fd)
	return true
}

const retryPause = 500 * time.Millisecond

// Mount mounts a share on the existing directory dir. It retries until ctx is done, because the
// file server may be failing over or may not know the client yet. The kernel identifies the client
// by the host name of the caller's UTS namespace, which must be unique among the share's clients.
func Mount(ctx context.Context, m share.Mount, dir string) error {
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV)
	if m.ReadOnly {
		flags |= unix.MS_RDONLY
	}
	for {
		err := unix.Mount(m.Source(), dir, share.FileSystemType, flags, m.Options())
		switch {
		case err == nil:
			return nil
		case errors.Is(err, unix.ENODEV):
			return fmt.Errorf("mount share %s: the kernel has no NFS client", m.Name)
		case errors.Is(err, unix.EINVAL), backoff.Sleep(ctx, retryPause) != nil:
			return fmt.Errorf("mount share %s from %s: %w", m.Name, m.Address, err)
		}
	}
}

// Abort fails all pending requests of the NFS mount at dir, and leaves it mounted. A process that
// has been killed cannot exit until its writes have completed, which on a hard mount requires the
// server. Exiting can start more requests, so the caller repeats Abort until the process is gone.
func Abort(dir string) error {
	// A forced unmount cancels the requests first, and then fails because of this descriptor.
	fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("open the mount at %s: %w", dir, err)
	}
	defer unix.Close(fd)
	if err := unix.Unmount(dir, unix.MNT_FORCE); err != nil && !errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("abort the requests of the mount at %s: %w", dir, err)
	}
	return nil
}
