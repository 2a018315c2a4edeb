package filetree

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// copier copies a tree that does not change during the copy.
type copier struct {
	from, to *os.Root
	// linked maps the inode of a file with several hard links to the path of its first copy.
	linked map[uint64]string
}

// copyEntries copies the content of the directory src into the existing directory dst.
func (c copier) copyEntries(src, dst string) error {
	names, err := Names(c.from, src, 0)
	if err != nil {
		return err
	}
	for _, name := range names {
		if src == "." && isReserved(name) {
			continue
		}
		if err := c.copy(path.Join(src, name), path.Join(dst, name)); err != nil {
			return err
		}
	}
	return nil
}

// copy copies a file of any type, except for devices and sockets.
func (c copier) copy(src, dst string) error {
	info, err := c.from.Lstat(src)
	if err != nil || info.Mode()&(fs.ModeDevice|fs.ModeSocket) != 0 {
		return err
	}
	if stat := info.Sys().(*syscall.Stat_t); stat.Nlink > 1 && !info.IsDir() {
		if first, ok := c.linked[stat.Ino]; ok {
			return c.to.Link(first, dst)
		}
		c.linked[stat.Ino] = dst
	}
	if err := c.create(src, dst, info.Mode().Type()); err != nil {
		return err
	}
	return c.copyAttrs(src, dst)
}

func (c copier) create(src, dst string, kind fs.FileMode) error {
	switch kind {
	case fs.ModeDir:
		if err := c.to.Mkdir(dst, 0o700); err != nil {
			return err
		}
		return c.copyEntries(src, dst)
	case fs.ModeSymlink:
		target, err := c.from.Readlink(src)
		if err != nil {
			return err
		}
		return c.to.Symlink(target, dst)
	case fs.ModeNamedPipe:
		return Mkfifo(c.to, dst)
	}
	in, err := c.from.Open(src)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := c.to.OpenFile(dst, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(CopySparse(out, in), out.Close())
}

func (c copier) copyAttrs(src, dst string) error {
	info, err := c.from.Lstat(src)
	if err != nil {
		return err
	}
	stat := info.Sys().(*syscall.Stat_t)
	attrs := Attrs{UID: int(stat.Uid), GID: int(stat.Gid), Mode: info.Mode(), ModTime: info.ModTime()}
	if info.IsDir() || info.Mode().IsRegular() {
		if attrs.Xattrs, err = readXattrs(c.from, src); err != nil {
			return fmt.Errorf("read xattrs of %s: %w", src, err)
		}
	}
	return SetAttrs(c.to, dst, attrs)
}

// maxXattrBytes is the kernel's limit on an attribute's value and on the list of names.
const maxXattrBytes = 64 << 10

func readXattrs(root *os.Root, name string) (map[string]string, error) {
	f, err := root.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if n, err := unix.Flistxattr(int(f.Fd()), nil); errors.Is(err, unix.ENOTSUP) || err == nil && n == 0 {
		return nil, nil
	}
	buf := make([]byte, maxXattrBytes)
	n, err := unix.Flistxattr(int(f.Fd()), buf)
	if err != nil {
		return nil, err
	}
	xattrs := map[string]string{}
	for key := range strings.SplitSeq(strings.TrimSuffix(string(buf[:n]), "\x00"), "\x00") {
		if n, err = unix.Fgetxattr(int(f.Fd()), key, buf); err != nil {
			return nil, err
		}
		xattrs[key] = string(buf[:n])
	}
	return xattrs, nil
}
