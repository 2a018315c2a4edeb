package tartree

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// parallelSyncs hides the latency of fsync. Every file needs one, because ceph-fuse ignores syncfs.
const parallelSyncs = 64

// Attributes selects what Extract takes from an archive besides the content.
type Attributes int

const (
	// Basic attributes are permission bits, the sticky bit and modification times. They are safe to take from a hostile
	// archive. Existing directories keep theirs, and a device node is an error.
	Basic Attributes = iota
	// Owners adds owners, the setuid and setgid bits, and the extended attributes that can be set.
	Owners
	// Exact adds device nodes, and fails unless all extended attributes can be set. It is for restoring into an empty
	// directory, and writes each file in place.
	Exact
)

// openDir is a directory whose attributes are set after its last entry.
type openDir struct {
	*os.File
	header  *tar.Header
	existed bool
}

type extractor struct {
	top  string
	keep Attributes
	// dirs leads from the top to the current directory. Entries are created only in these directories.
	dirs  []openDir
	syncs errgroup.Group
	buf   []byte
}

// Extract durably restores an archive from Write at top, and changes nothing outside that path. It merges directories,
// and replaces other files atomically. After an error, each file has either its old or its new content.
func Extract(from io.Reader, top string, keep Attributes) error {
	x := &extractor{top: top, keep: keep, buf: make([]byte, chunkSize)}
	x.syncs.SetLimit(parallelSyncs)
	err := x.addAll(tar.NewReader(untilTrailer{from}))
	err = errors.Join(err, x.leaveUntil(""))
	if err := errors.Join(err, x.syncs.Wait(), syncParent(top)); err != nil {
		return err
	}
	if n, _ := from.Read(x.buf); n > 0 { // Zeros in place of a header look like the end.
		return errors.New("read archive: a file header is damaged")
	}
	return nil
}

func syncParent(name string) error {
	parent, err := os.Open(path.Dir(path.Clean(name)))
	if err != nil { // The user may lack the right to read it.
		return nil
	}
	defer parent.Close()
	err = parent.Sync()
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EROFS) { // The parent of a mount point may not support this.
		return nil
	}
	return err
}

// untilTrailer makes the end of a stream an error, because package tar accepts an archive that is cut between two files.
type untilTrailer struct{ io.Reader }

func (r untilTrailer) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (x *extractor) addAll(r *tar.Reader) error {
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read archive: %w", err)
		}
		h.Name = path.Clean(h.Name)
		if err := x.add(h, r); err != nil {
			return fmt.Errorf("write %.200q: %w", h.Name, withoutPath(err))
		}
	}
}

// leaveUntil completes the open directories below the named one.
func (x *extractor) leaveUntil(name string) (err error) {
	for last := len(x.dirs) - 1; last >= 0 && x.dirs[last].header.Name != name; last-- {
		dir := x.dirs[last]
		x.dirs = x.dirs[:last]
		if !dir.existed || x.keep != Basic {
			err = cmp.Or(err, x.setAttributes(pathIn(dir.File, "."), dir.header))
		}
		x.syncAndClose(dir.File)
	}
	return err
}

func (x *extractor) syncAndClose(f *os.File) {
	x.syncs.Go(func() error { return cmp.Or(f.Sync(), f.Close()) })
}

// enter opens a directory, and creates it if necessary.
func (x *extractor) enter(at string, h *tar.Header) error {
	err := os.Mkdir(at, 0o700)
	existed := errors.Is(err, fs.ErrExist)
	if err != nil && !existed {
		return err
	}
	dir, err := os.OpenFile(at, unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err == nil {
		x.dirs = append(x.dirs, openDir{dir, h, existed})
	}
	return err
}

// locate returns the path at which an entry is created.
func (x *extractor) locate(name string) (string, error) {
	if name == "." && len(x.dirs) == 0 {
		return x.top, nil
	}
	if err := x.leaveUntil(path.Dir(name)); err != nil {
		return "", err
	}
	if len(x.dirs) == 0 || name == "." || name == ".." {
		return "", errors.New("its parent is not a directory in the archive")
	}
	return pathIn(x.dirs[len(x.dirs)-1].File, path.Base(name)), nil
}

func (x *extractor) add(h *tar.Header, content io.Reader) error {
	at, err := x.locate(h.Name)
	if err != nil {
		return err
	}
	if h.Typeflag == tar.TypeDir {
		return x.enter(at, h)
	}
	if len(x.dirs) == 0 && h.Typeflag != tar.TypeReg {
		return errors.New("it is neither a file nor a directory")
	}
	if x.keep == Exact {
		dir, name := path.Split(at)
		return x.create(dir, name, h, content, false)
	}
	return x.replace(at, h, content)
}

// replace creates an entry in a temporary directory, and then renames it. The directory's name repeats, so that the next
// attempt removes what a killed process has left. The entry's name does not, so that a concurrent copy to the same
// path fails instead of renaming this copy's incomplete file.
func (x *extractor) replace(at string, h *tar.Header, content io.Reader) error {
	dir, name := path.Split(at)
	staging := fmt.Sprintf(".argon-copy-%.8x", sha256.Sum256([]byte(name)))
	_ = os.RemoveAll(dir + staging)
	if err := os.Mkdir(dir+staging, 0o700); err != nil {
		return err
	}
	temporary := path.Join(staging, rand.Text())
	defer os.Remove(dir + staging)
	defer os.Remove(dir + temporary)
	_, missing := os.Lstat(at)
	if err := x.create(dir, temporary, h, content, missing == nil); err != nil {
		return err
	}
	err := unix.Rename(dir+temporary, at)
	if errors.Is(err, unix.EBUSY) {
		return errors.New("the file is a mount point: change its source instead")
	}
	return os.NewSyscallError("rename", err)
}

// create creates an entry other than a directory. name is relative to dir, which is the entry's parent and ends with a slash.
func (x *extractor) create(dir, name string, h *tar.Header, content io.Reader, syncNow bool) (err error) {
	at := dir + name
	switch h.Typeflag {
	case tar.TypeReg:
		return x.createFile(at, h, content, syncNow)
	case tar.TypeLink:
		return x.link(h.Linkname, path.Join(path.Dir(h.Name), name))
	case tar.TypeSymlink:
		err = os.Symlink(h.Linkname, at)
	case tar.TypeFifo:
		err = unix.Mkfifo(at, 0)
	case tar.TypeChar, tar.TypeBlock:
		if x.keep != Exact {
			return errors.New("device nodes cannot be copied")
		}
		mode := map[byte]uint32{tar.TypeChar: unix.S_IFCHR, tar.TypeBlock: unix.S_IFBLK}[h.Typeflag]
		err = unix.Mknod(at, mode, int(unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor))))
	default:
		err = fmt.Errorf("unsupported file type %q", h.Typeflag)
	}
	if err != nil {
		return err
	}
	return x.setAttributes(at, h)
}

// link creates a hard link. Both names are relative to the top directory.
func (x *extractor) link(existing, name string) error {
	root, err := os.OpenRoot(pathIn(x.dirs[0].File, "."))
	if err != nil {
		return err
	}
	defer root.Close()
	return root.Link(existing, name)
}

func (x *extractor) createFile(at string, h *tar.Header, content io.Reader, syncNow bool) error {
	f, err := os.OpenFile(at, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer x.syncAndClose(f)
	if err := x.fill(f, h.Size, content); err != nil {
		return err
	}
	if err := x.setAttributes(at, h); err != nil || !syncNow {
		return err
	}
	return f.Sync()
}

// fill writes a file's content. Chunks of zeros become holes, except the last, which sets the size.
func (x *extractor) fill(f *os.File, size int64, content io.Reader) (err error) {
	for off := int64(0); off < size && err == nil; off += chunkSize {
		data := x.buf[:min(chunkSize, size-off)]
		_, err = io.ReadFull(content, data)
		if err == nil && (off+chunkSize >= size || bytes.Count(data, []byte{0}) < len(data)) {
			_, err = f.WriteAt(data, off)
		}
	}
	return err
}

// setOwner must precede chmod. It sets the owner first, because that clears setuid bits and file capabilities.
func (x *extractor) setOwner(at string, h *tar.Header) error {
	if err := os.Lchown(at, h.Uid, h.Gid); errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("the owner %d:%d is outside the container's range of IDs, which usually ends at 65535", h.Uid, h.Gid)
	} else if err != nil {
		return err
	}
	for key, value := range h.PAXRecords {
		name, ok := strings.CutPrefix(key, xattrPrefix)
		if !ok || strings.HasPrefix(name, "ceph.") {
			continue
		}
		err := unix.Lsetxattr(at, unescapeXattr.Replace(name), []byte(value), 0)
		refused := errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.ENOTSUP) // for example, an SELinux label
		if err != nil && (!refused || x.keep == Exact) {
			return os.NewSyscallError("setxattr", err)
		}
	}
	return nil
}

func (x *extractor) setAttributes(at string, h *tar.Header) (err error) {
	mode := h.FileInfo().Mode() & (fs.ModePerm | fs.ModeSticky)
	if x.keep != Basic {
		mode, err = h.FileInfo().Mode(), x.setOwner(at, h)
	}
	if err == nil && h.Typeflag != tar.TypeSymlink {
		err = os.Chmod(at, mode)
	}
	modified, rangeErr := unix.TimeToTimespec(h.ModTime)
	return cmp.Or(err, rangeErr,
		os.NewSyscallError("utimensat",
			unix.UtimesNanoAt(unix.AT_FDCWD, at, []unix.Timespec{modified, modified}, unix.AT_SYMLINK_NOFOLLOW)))
}

// Overlapping returns the names of the files for whose content overlaps returns true. The arguments of
// overlaps are offsets in the archive.
func Overlapping(archive io.ReadSeeker, overlaps func(start, end int64) bool) (names []string, err error) {
	for r := tar.NewReader(archive); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return names, nil
		}
		start, seekErr := archive.Seek(0, io.SeekCurrent)
		if err := cmp.Or(err, seekErr); err != nil {
			return names, fmt.Errorf("read archive: %w", err)
		}
		if overlaps(start, start+h.Size) {
			names = append(names, path.Join("/", h.Name))
		}
	}
}
