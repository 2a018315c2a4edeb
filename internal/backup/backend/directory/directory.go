// Package directory implements a backup backend in a directory of a local or network file system.
package directory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/filetree"
)

// Open opens a directory. The backend's calls block while the file system hangs; see package retry.
func Open(ctx context.Context, path string) (backend.Backend, error) {
	return filetree.Open(ctx, dir(path))
}

// dir implements filetree.FS. It holds no descriptor between calls, so the file system can be unmounted
// and mounted again. Symbolic links cannot escape from it.
type dir string

func (d dir) With(_ context.Context, request func(filetree.FS) error) error {
	err := request(d)
	switch {
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("%w: %w", backend.ErrFull, err)
	case errors.Is(err, unix.EROFS):
		return fmt.Errorf("%w: %w", fs.ErrPermission, err)
	}
	return err
}

func (dir) Close() error { return nil }

func (d dir) inRoot(do func(*os.Root) error) error {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return err
	}
	defer root.Close()
	return do(root)
}

func (d dir) open(name string, flags int) (f *os.File, err error) {
	if name == ".." {
		return os.Open(filepath.Join(string(d), name))
	}
	err = d.inRoot(func(root *os.Root) error {
		f, err = root.OpenFile(name, flags|unix.O_NONBLOCK, 0o600) // Opening a FIFO must not block.
		return err
	})
	return f, err
}

func (d dir) withFile(name string, flags int, do func(*os.File) error) error {
	f, err := d.open(name, flags)
	if err != nil {
		return err
	}
	return cmp.Or(do(f), f.Close())
}

func (d dir) Open(name string) (filetree.File, error) { return d.open(name, os.O_RDONLY) }

func (d dir) WriteFile(name string, data []byte) error {
	return d.withFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, func(f *os.File) error {
		if _, err := f.Write(data); err != nil {
			return err
		}
		return f.Sync()
	})
}

// Stat opens the file, which makes an NFS client revalidate its cached attributes.
func (d dir) Stat(name string) (info fs.FileInfo, err error) {
	err = d.withFile(name, os.O_RDONLY, func(f *os.File) error {
		info, err = f.Stat()
		return err
	})
	return info, err
}

func (d dir) ReadDir(name string) (entries []fs.FileInfo, err error) {
	err = d.withFile(name, unix.O_DIRECTORY, func(f *os.File) error {
		entries, err = f.Readdir(0)
		return err
	})
	return entries, err
}

func (d dir) Mkdir(name string) error {
	if name == "." {
		return os.Mkdir(string(d), 0o700)
	}
	return d.inRoot(func(root *os.Root) error { return root.Mkdir(name, 0o700) })
}

func (d dir) Rename(from, to string) error {
	err := d.withFile(filepath.Dir(from), unix.O_DIRECTORY, func(fromDir *os.File) error {
		return d.withFile(filepath.Dir(to), unix.O_DIRECTORY, func(toDir *os.File) error {
			return unix.Renameat2(int(fromDir.Fd()), filepath.Base(from), int(toDir.Fd()), filepath.Base(to), unix.RENAME_NOREPLACE)
		})
	})
	if !unsupported(err) {
		return err
	}
	return d.inRoot(func(root *os.Root) error {
		switch err := root.Link(from, to); { // NFS has no RENAME_NOREPLACE.
		case err == nil:
			return root.Remove(from)
		case errors.Is(err, fs.ErrExist):
			return err
		}
		return root.Rename(from, to) // Some FUSE file systems have no hard links either.
	})
}

func (d dir) Remove(name string) error {
	return d.inRoot(func(root *os.Root) error { return root.Remove(name) })
}

func (d dir) SyncDir(name string) error {
	if err := d.withFile(name, unix.O_DIRECTORY, (*os.File).Sync); !unsupported(err) {
		return err
	}
	return nil
}

func unsupported(err error) bool {
	return errors.Is(err, unix.EINVAL) || errors.Is(err, errors.ErrUnsupported)
}
