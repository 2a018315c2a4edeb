// Package filetree creates and copies the files of container images. It treats every directory as
// untrusted, and accesses it through an os.Root. Image formats belong in package rootfs.
package filetree

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// OpenIn opens a path as a process whose root directory is root would, so that absolute symlinks
// stay inside root. The flags are those of open(2).
func OpenIn(root, name string, flags int) (*os.File, error) {
	dir, err := os.Open(root)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	how := &unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC), Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	for {
		fd, err := unix.Openat2(int(dir.Fd()), name, how)
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.EINTR) { // any concurrent rename or mount causes EAGAIN
			return nil, &os.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

// PathOf returns a path that refers to f while f is open.
func PathOf(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }

// Names returns up to limit entries of a directory, or all if limit is 0. Unlike io/fs, it accepts
// paths that are not UTF-8.
func Names(root *os.Root, dir string, limit int) ([]string, error) {
	f, err := root.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(limit)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return names, err
}

// inParent makes a system call on a directory entry for which os.Root has no method.
func inParent(root *os.Root, op, name string, call func(dir int, base string) error) error {
	dir, err := root.OpenFile(path.Dir(name), os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := call(int(dir.Fd()), path.Base(name)); err != nil {
		return &os.PathError{Op: op, Path: name, Err: err}
	}
	return nil
}

// Mkfifo creates a named pipe.
func Mkfifo(root *os.Root, name string) error {
	return inParent(root, "mkfifo", name, func(dir int, base string) error { return unix.Mkfifoat(dir, base, 0o600) })
}

// SetModTime sets a file's modification and access time. It does not follow a symlink.
func SetModTime(root *os.Root, name string, t time.Time) error {
	at := unix.NsecToTimespec(t.UnixNano())
	return inParent(root, "utimensat", name, func(dir int, base string) error {
		return unix.UtimesNanoAt(dir, base, []unix.Timespec{at, at}, unix.AT_SYMLINK_NOFOLLOW)
	})
}

// Attrs is the metadata of a file.
type Attrs struct {
	UID, GID int
	// Mode includes the file's type.
	Mode    fs.FileMode
	ModTime time.Time
	Xattrs  map[string]string
}

// SetAttrs sets a file's metadata. The owner comes first, because chown clears the setuid bit and
// file capabilities. The owner is left unchanged if the caller is not root.
func SetAttrs(root *os.Root, name string, a Attrs) error {
	if os.Geteuid() == 0 {
		if err := root.Lchown(name, a.UID, a.GID); err != nil {
			return err
		}
	}
	if len(a.Xattrs) > 0 && (a.Mode.IsRegular() || a.Mode.IsDir()) {
		if err := setXattrs(root, name, a.Xattrs); err != nil {
			return err
		}
	}
	if a.Mode.Type() != fs.ModeSymlink {
		if err := root.Chmod(name, a.Mode&^fs.ModeType); err != nil {
			return err
		}
	}
	return SetModTime(root, name, a.ModTime)
}

// setXattrs sets file capabilities, ACLs and user attributes. Other attributes, such as SELinux
// labels and those of overlayfs, would be instructions to the host.
func setXattrs(root *os.Root, name string, xattrs map[string]string) error {
	f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for key, value := range xattrs {
		if key != "security.capability" && !strings.HasPrefix(key, "user.") && !strings.HasPrefix(key, "system.posix_acl_") {
			continue
		}
		if err := unix.Fsetxattr(int(f.Fd()), key, []byte(value), 0); err != nil && !errors.Is(err, unix.ENOTSUP) {
			return fmt.Errorf("set xattr %.100q: %w", key, err)
		}
	}
	return nil
}

// CopySparse copies r to an empty file, and leaves holes in place of blocks of zeros.
func CopySparse(to *os.File, r io.Reader) error {
	size, err := io.Copy(holeWriter{to}, r)
	if err != nil {
		return err
	}
	return to.Truncate(size)
}

// holeWriter seeks past zeros instead of writing them.
type holeWriter struct{ f *os.File }

func (w holeWriter) Write(p []byte) (int, error) {
	if !IsZero(p) {
		return w.f.Write(p)
	}
	_, err := w.f.Seek(int64(len(p)), io.SeekCurrent)
	return len(p), err
}

// IsZero reports whether p contains only zeros.
func IsZero(p []byte) bool { return bytes.Count(p, []byte{0}) == len(p) }
