package rootfs

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"
)

// This file applies image layers to a directory, in order
// (https://github.com/opencontainers/image-spec/blob/main/layer.md). Symlinks in paths are resolved
// as in a container whose root is that directory.

// unpacker unpacks an image into a directory.
type unpacker struct {
	ctx  context.Context
	root *os.Root
	// left is the remaining disk budget, in bytes.
	left int64
	// unread is the remaining number of bytes that may be read from the decompressed layers.
	unread int64
	space  *spaceGuard
	// pathBytes is the memory that the paths of the current layer use.
	pathBytes int
	// created holds the paths that the current layer has created. Whiteouts must not remove them,
	// because whiteouts apply only to lower layers.
	created map[string]bool
	// dirs caches resolved directory paths. It is cleared when a symlink may have changed.
	dirs map[string]string
}

// Whiteout markers, which hide files of lower layers.
const (
	whiteoutPrefix = ".wh."
	opaqueWhiteout = ".wh..wh..opq"
)

const (
	// perFile is the disk space charged for a file in addition to its content.
	perFile = 4096
	// maxLinks is the maximum number of symlinks in a path, as in the kernel.
	maxLinks = 40
)

func (u *unpacker) layer(l v1.Layer, want v1.Hash) error {
	r, err := openLayer(l)
	if err != nil {
		return fmt.Errorf("damaged image: %w", err)
	}
	defer r.Close()
	sum := sha256.New()
	c := verifyingReader{io.TeeReader(limitedReader{u.ctx, guardedReader{r, u.space}, &u.unread}, sum), func() []byte { return sum.Sum(nil) }}
	u.created, u.dirs, u.pathBytes = map[string]bool{}, map[string]string{}, 0
	for t := tar.NewReader(c); ; {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return c.verify(want)
		}
		if err != nil {
			return readError(err)
		}
		if err := u.entry(h, t); err != nil {
			return fmt.Errorf("%.200s: %w", h.Name, err)
		}
	}
}

// entry applies one tar entry.
func (u *unpacker) entry(h *tar.Header, content io.Reader) error {
	name, err := cleanPath(h.Name)
	if err != nil {
		return err
	}
	if name == "." {
		return u.setAttrs(name, h)
	}
	if err := u.reserve(h.Size); err != nil {
		return err
	}
	dir, err := u.resolveDir(path.Dir(name))
	if err != nil {
		return err
	}
	base := path.Base(name)
	if base == opaqueWhiteout {
		return u.clearOpaqueDir(dir)
	}
	if hidden, ok := strings.CutPrefix(base, whiteoutPrefix); ok {
		if hidden == "" || hidden == "." || hidden == ".." {
			return errors.New("invalid whiteout file in image layer")
		}
		if at := path.Join(dir, hidden); !u.created[at] {
			return u.remove(at)
		}
		return nil
	}
	at := path.Join(dir, base)
	if err := u.remember(at); err != nil {
		return err
	}
	for p := at; !u.created[p]; p = path.Dir(p) {
		u.created[p] = true // mark the entry and each of its parent directories
	}
	return u.create(at, h, content)
}

// cleanPath returns the clean relative form of a path. It rejects a path that escapes the image or
// is too long.
func cleanPath(name string) (string, error) {
	clean := path.Clean(strings.TrimLeft(name, "/"))
	if clean == ".." || strings.HasPrefix(clean, "../") || strings.ContainsRune(clean, 0) {
		return "", errors.New("path escapes the image root")
	}
	if len(clean) > maxPathLength {
		return "", errPathTooLong
	}
	return clean, nil
}

// create creates the file for a tar entry. It skips devices and FIFOs, because each container gets
// its own instead of taking them from the image.
func (u *unpacker) create(at string, h *tar.Header, content io.Reader) error {
	if h.Typeflag == tar.TypeDir {
		if about, err := u.root.Lstat(at); err != nil || !about.IsDir() {
			if err := errors.Join(u.remove(at), u.root.Mkdir(at, 0o755)); err != nil {
				return err
			}
		}
		return u.setAttrs(at, h)
	}
	if err := u.remove(at); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeReg:
		return u.file(at, h, content)
	case tar.TypeSymlink:
		clear(u.dirs)
		if err := u.root.Symlink(h.Linkname, at); err != nil {
			return err
		}
		return u.chown(at, h)
	case tar.TypeLink:
		to, err := cleanPath(h.Linkname)
		if err != nil {
			return err
		}
		dir, err := u.resolveDir(path.Dir(to))
		if err != nil {
			return err
		}
		return u.root.Link(path.Join(dir, path.Base(to)), at)
	case tar.TypeChar, tar.TypeBlock, tar.TypeFifo, tar.TypeXGlobalHeader:
		return nil
	}
	return fmt.Errorf("damaged image: unknown tar entry type %q", h.Typeflag)
}

func (u *unpacker) file(at string, h *tar.Header, content io.Reader) (err error) {
	f, err := u.root.OpenFile(at, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := io.Copy(f, content); err != nil {
		return err
	}
	if err := u.setAttrs(at, h); err != nil {
		return err
	}
	const prefix = "SCHILY.xattr."
	for key, value := range h.PAXRecords {
		// Keep only file capabilities and user attributes. Other extended attributes are specific
		// to the system that built the image.
		if name, ok := strings.CutPrefix(key, prefix); ok && (name == "security.capability" || strings.HasPrefix(name, "user.")) {
			if err := unix.Fsetxattr(int(f.Fd()), name, []byte(value), 0); err != nil && !errors.Is(err, unix.ENOTSUP) {
				return fmt.Errorf("set xattr %s: %w", name, err)
			}
		}
	}
	return u.root.Chtimes(at, h.ModTime, h.ModTime)
}

// setAttrs sets the owner and then the mode. The order matters because chown clears the setuid and
// setgid bits.
func (u *unpacker) setAttrs(at string, h *tar.Header) error {
	if err := u.chown(at, h); err != nil {
		return err
	}
	mode := h.FileInfo().Mode()
	return u.root.Chmod(at, mode.Perm()|mode&(fs.ModeSetuid|fs.ModeSetgid|fs.ModeSticky))
}

func (u *unpacker) chown(at string, h *tar.Header) error {
	if os.Geteuid() != 0 {
		return nil // only root can chown files, and only root can run the image
	}
	return u.root.Lchown(at, h.Uid, h.Gid)
}

// remove removes any file that a lower layer has at a path.
func (u *unpacker) remove(at string) error {
	about, err := u.root.Lstat(at)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !about.Mode().IsRegular() {
		clear(u.dirs)
	}
	return u.root.RemoveAll(at)
}

// clearOpaqueDir removes the entries that lower layers have in dir.
func (u *unpacker) clearOpaqueDir(dir string) error {
	var hidden []string
	err := fs.WalkDir(u.root.FS(), dir, func(at string, d fs.DirEntry, err error) error {
		if err != nil || at == dir || u.created[at] {
			return err
		}
		hidden = append(hidden, at)
		if d.IsDir() {
			return fs.SkipDir
		}
		return nil
	})
	for _, at := range hidden {
		err = errors.Join(err, u.remove(at))
	}
	return err
}

// resolveDir resolves the symlinks in a directory path, and creates missing directories.
func (u *unpacker) resolveDir(name string) (string, error) {
	if at, ok := u.dirs[name]; ok || name == "." {
		return path.Clean(at), nil
	}
	at, links := ".", 0
	for todo := strings.Split(name, "/"); len(todo) > 0; {
		next := path.Join(at, todo[0])
		todo = todo[1:]
		if next == ".." || strings.HasPrefix(next, "../") {
			next = "." // the parent of the root is the root
		}
		if len(next) > maxPathLength { // symlinks can lengthen a path
			return "", errPathTooLong
		}
		if err := u.ctx.Err(); err != nil {
			return "", err
		}
		about, err := u.root.Lstat(next)
		switch {
		case errors.Is(err, os.ErrNotExist):
			if err = u.reserve(0); err == nil {
				err = u.root.Mkdir(next, 0o755)
			}
		case err == nil && about.Mode()&fs.ModeSymlink != 0:
			if links++; links > maxLinks {
				return "", errors.New("too many levels of symbolic links")
			}
			var to string
			if to, err = u.root.Readlink(next); err == nil {
				if path.IsAbs(to) {
					at = "."
				}
				todo = append(strings.Split(strings.Trim(to, "/"), "/"), todo...)
				continue
			}
		case err == nil && !about.IsDir():
			err = fmt.Errorf("%s is not a directory", next)
		}
		if err != nil {
			return "", err
		}
		at = next
	}
	u.dirs[strings.Clone(name)] = at
	return at, u.remember(name + at)
}
