package rootfs

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/argon-cluster/argon/internal/host/filetree"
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
	// observer receives a copy of the decompressed layers.
	observer io.Writer
	// pathBytes is the memory that the paths of the current layer use.
	pathBytes int
	// lookups is the number of path components that were looked up beyond the allowance of the files.
	lookups int
	// created holds the paths that the current layer has created. Whiteouts must not remove them,
	// because whiteouts apply only to lower layers.
	created map[string]bool
	// dirs caches resolved directory paths. It is cleared when a symlink may have changed.
	dirs map[string]string
	// dirTimes holds the modification times of the current layer's directories. They are set last,
	// because creating an entry changes them.
	dirTimes map[string]time.Time
	// devices holds the paths of the device nodes that the current layer has skipped.
	devices map[string]bool
	// sparseLeft is the remaining budget for the apparent size of sparse files, in bytes.
	sparseLeft int64
	largeIDs   idSet
	// acls holds the access control lists that the current layer has as text. They may name users, so they are set last.
	acls []textACL
	// lostACLEntries counts the entries of those lists that could not be set.
	lostACLEntries int
	// isBackup is set if the input is not a layer, so that no name marks a whiteout.
	isBackup bool
}

// newUnpacker returns an unpacker for an existing directory. The caller must close its root.
func newUnpacker(ctx context.Context, dir string, maxBytes int64) (*unpacker, error) {
	space, err := newSpaceGuard(dir)
	if err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, err
	}
	return &unpacker{
		ctx: ctx, root: root, left: maxBytes, unread: maxBytes, space: space, observer: io.Discard,
		sparseLeft: min(maxBytes, math.MaxInt64/sparseFactor) * sparseFactor,
	}, nil
}

// Whiteout markers, which hide files of lower layers.
const (
	whiteoutPrefix = ".wh."
	opaqueWhiteout = ".wh..wh..opq"
	// aufsLinks is the directory in which a layer from AUFS keeps the targets of hard links.
	aufsLinks = ".wh..wh.plnk"
)

const (
	// perFile is the disk space charged for a file in addition to its content.
	perFile = 4096
	// maxLinks is the maximum number of symlinks in a path, as in the kernel.
	maxLinks = 40
)

func (u *unpacker) layer(l v1.Layer, want v1.Hash) error {
	r, err := openLayer(u.ctx, l, u.unread)
	if err != nil {
		return fmt.Errorf("damaged image: %w", err)
	}
	defer r.Close()
	sum := sha256.New()
	content := io.TeeReader(u.limit(r), sum)
	if err := u.entries(content, u.entry); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, content); err != nil { // The digest also covers the archive's padding.
		return readError(err)
	}
	if want.Algorithm != "sha256" || hex.EncodeToString(sum.Sum(nil)) != want.Hex {
		return errors.New("damaged image: layer checksum mismatch")
	}
	return u.finishLayer()
}

func (u *unpacker) limit(r io.Reader) io.Reader {
	return io.TeeReader(limitedReader{u.ctx, guardedReader{r, u.space}, &u.unread}, u.observer)
}

// entries starts a layer, and calls apply for each entry of its tar stream.
func (u *unpacker) entries(r io.Reader, apply func(*tar.Header, io.Reader) error) error {
	u.created, u.dirs, u.pathBytes, u.acls = map[string]bool{}, map[string]string{}, 0, nil
	u.dirTimes, u.devices = map[string]time.Time{}, map[string]bool{}
	for t := tar.NewReader(r); ; {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return readError(err)
		}
		if err := apply(h, t); err != nil {
			return fmt.Errorf("%.100s: %w", h.Name, err)
		}
	}
}

func (u *unpacker) finishLayer() error {
	if err := u.setACLs(); err != nil {
		return err
	}
	for at, t := range u.dirTimes {
		if about, err := u.root.Lstat(at); err != nil || !about.IsDir() {
			continue // a later entry has replaced the directory
		}
		if err := filetree.SetModTime(u.root, at, t); err != nil {
			return err
		}
	}
	return u.remove(aufsLinks)
}

// entry applies one tar entry.
func (u *unpacker) entry(h *tar.Header, content io.Reader) error {
	name, err := cleanPath(h.Name)
	if err != nil || h.Typeflag == tar.TypeXGlobalHeader {
		return err
	}
	if name == "." {
		return u.setAttrs(name, h)
	}
	if err := u.reserveEntry(h); err != nil {
		return err
	}
	dir, err := u.resolveDir(path.Dir(name))
	base := path.Base(name)
	switch isWhiteout := strings.HasPrefix(base, whiteoutPrefix) && !u.isBackup; {
	case isWhiteout && errors.Is(err, errNotDir):
		return nil // this layer has already replaced the directory with a file
	case err != nil:
		return err
	case isWhiteout:
		return u.whiteout(dir, base)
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

// whiteout applies the whiteout marker with the given name in dir.
func (u *unpacker) whiteout(dir, marker string) error {
	if marker == opaqueWhiteout {
		return u.clearOpaqueDir(dir)
	}
	hidden := strings.TrimPrefix(marker, whiteoutPrefix)
	if hidden == "" || hidden == "." || hidden == ".." {
		return errors.New("invalid whiteout file in image layer")
	}
	return u.hideLower(path.Join(dir, hidden))
}

// cleanPath returns the clean relative form of a path. It rejects a path that escapes the image or
// is too long.
func cleanPath(name string) (string, error) {
	clean := path.Clean(strings.TrimLeft(path.Clean(name), "/")) // as for Docker, "/.." is the root
	if clean == ".." || strings.HasPrefix(clean, "../") || strings.ContainsRune(clean, 0) {
		return "", errors.New("path escapes the image root")
	}
	if len(clean) > maxPathLength {
		return "", errPathTooLong
	}
	return clean, nil
}

// create creates the file for a tar entry. Like Docker with user namespaces, it skips device nodes,
// which a container could not open.
func (u *unpacker) create(at string, h *tar.Header, content io.Reader) (err error) {
	switch h.Typeflag {
	case tar.TypeDir:
		return u.directory(at, h)
	case tar.TypeLink:
		return u.hardLink(at, h)
	}
	if err := u.remove(at); err != nil {
		return err
	}
	switch h.Typeflag {
	case tar.TypeReg, tar.TypeCont, tar.TypeGNUSparse:
		err = u.file(at, h, content)
	case tar.TypeSymlink:
		clear(u.dirs)
		err = u.root.Symlink(h.Linkname, at)
	case tar.TypeFifo:
		err = filetree.Mkfifo(u.root, at)
	case tar.TypeChar, tar.TypeBlock:
		u.devices[at] = true
		return nil
	default:
		err = fmt.Errorf("damaged image: unknown tar entry type %q", h.Typeflag)
	}
	if err != nil {
		return err
	}
	return u.setAttrs(at, h)
}

func (u *unpacker) directory(at string, h *tar.Header) error {
	if about, err := u.root.Lstat(at); err != nil || !about.IsDir() {
		if err := u.mkdir(at); err != nil {
			return err
		}
	}
	u.dirTimes[at] = h.ModTime
	return u.setAttrs(at, h)
}

// mkdir replaces any file at a path with a directory whose mode does not depend on the umask.
func (u *unpacker) mkdir(at string) error {
	if err := errors.Join(u.remove(at), u.root.Mkdir(at, 0o755)); err != nil {
		return err
	}
	return u.root.Chmod(at, 0o755)
}

func (u *unpacker) hardLink(at string, h *tar.Header) error {
	to, err := cleanPath(h.Linkname)
	if err != nil {
		return err
	}
	dir, err := u.resolveDir(path.Dir(to))
	if to = path.Join(dir, path.Base(to)); err != nil || to == at { // GNU tar stores a duplicate as a link to itself
		return err
	}
	if err := u.remove(at); err != nil {
		return err
	}
	if err = u.root.Link(to, at); errors.Is(err, os.ErrNotExist) && u.devices[to] {
		return nil
	}
	return err
}

func (u *unpacker) file(at string, h *tar.Header, content io.Reader) error {
	f, err := u.root.OpenFile(at, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if isSparse(h) {
		err = filetree.CopySparse(f, sparseReader{content, u})
	} else {
		_, err = io.Copy(f, content)
	}
	return errors.Join(err, f.Close())
}

func (u *unpacker) setAttrs(at string, h *tar.Header) error {
	// Only the type flag decides the file's type, whatever type bits the mode has.
	mode := (&tar.Header{Typeflag: h.Typeflag, Mode: h.Mode & 0o7777}).FileInfo().Mode()
	attrs := filetree.Attrs{UID: h.Uid, GID: h.Gid, Mode: mode, ModTime: h.ModTime, Xattrs: map[string]string{}}
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, "SCHILY.xattr."); ok {
			attrs.Xattrs[name] = value
		}
	}
	if err := u.rememberACLs(at, h); err != nil {
		return err
	}
	u.largeIDs.add(h.Uid, h.Gid)
	return filetree.SetAttrs(u.root, at, attrs)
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
	names, err := filetree.Names(u.root, dir, 0)
	if err = cmp.Or(err, u.ctx.Err()); err != nil {
		return err
	}
	for _, name := range names {
		if err := u.hideLower(path.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// hideLower removes the files that lower layers have at or below a path.
func (u *unpacker) hideLower(at string) error {
	if !u.created[at] {
		return u.remove(at)
	}
	if about, err := u.root.Lstat(at); err == nil && about.IsDir() {
		return u.clearOpaqueDir(at)
	}
	return nil
}

var errNotDir = errors.New("not a directory")

// resolveDir resolves the symlinks in a directory path, and creates missing directories.
func (u *unpacker) resolveDir(name string) (string, error) {
	if at, ok := u.dirs[name]; ok || name == "." {
		return path.Clean(at), u.countLookups(at, walksPerFile)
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
		if err := u.countLookups(next, 1); err != nil {
			return "", err
		}
		about, err := u.root.Lstat(next)
		switch {
		case errors.Is(err, os.ErrNotExist), err == nil && about.Mode().IsRegular() && !u.created[next]:
			if err = u.reserve(0); err == nil {
				err = u.mkdir(next)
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
			err = fmt.Errorf("%s is %w", next, errNotDir)
		}
		if err != nil {
			return "", err
		}
		at = next
	}
	u.dirs[strings.Clone(name)] = at
	return at, u.remember(name + at)
}
