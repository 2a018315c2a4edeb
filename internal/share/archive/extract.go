package archive

import (
	"archive/tar"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// parallelSyncs hides the latency of fsync. Every file needs one, because ceph-fuse ignores syncfs.
const parallelSyncs = 64

// openDir is a directory whose attributes are set after its last entry.
type openDir struct {
	*os.File
	header *tar.Header
}

type extractor struct {
	root *os.Root
	// dirs leads from the root to the current directory. Entries are created only in these directories.
	dirs  []openDir
	syncs errgroup.Group
	buf   []byte
}

// extract durably restores an archive from write into an empty directory.
func extract(from io.Reader, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	x := &extractor{root: root, buf: make([]byte, chunkSize)}
	x.syncs.SetLimit(parallelSyncs)
	if err := cmp.Or(x.addAll(tar.NewReader(from)), x.leaveUntil(""), x.syncs.Wait()); err != nil {
		return err
	}
	if n, _ := from.Read(x.buf); n > 0 { // Zeros in place of a header look like the end.
		return errors.New("read archive: a file header is damaged")
	}
	return nil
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
			return fmt.Errorf("restore %.200q: %w", h.Name, err)
		}
	}
}

// leaveUntil completes the open directories below the named one.
func (x *extractor) leaveUntil(name string) (err error) {
	for last := len(x.dirs) - 1; last >= 0 && x.dirs[last].header.Name != name; last-- {
		dir := x.dirs[last]
		x.dirs, err = x.dirs[:last], cmp.Or(err, setAttributes(pathIn(dir.File, "."), dir.header))
		x.syncAndClose(dir.File)
	}
	return err
}

func (x *extractor) syncAndClose(f *os.File) {
	x.syncs.Go(func() error { return cmp.Or(f.Sync(), f.Close()) })
}

func (x *extractor) enter(at string, h *tar.Header) error {
	dir, err := os.OpenFile(at, unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err == nil {
		x.dirs = append(x.dirs, openDir{dir, h})
	}
	return err
}

func (x *extractor) add(h *tar.Header, content io.Reader) (err error) {
	if h.Name == "." && len(x.dirs) == 0 {
		return x.enter(x.root.Name(), h)
	}
	if err := x.leaveUntil(path.Dir(h.Name)); err != nil || len(x.dirs) == 0 {
		return cmp.Or(err, errors.New("its parent is not a directory in the archive"))
	}
	at := pathIn(x.dirs[len(x.dirs)-1].File, path.Base(h.Name))
	switch h.Typeflag {
	case tar.TypeDir:
		if err := os.Mkdir(at, 0o700); err != nil {
			return err
		}
		return x.enter(at, h)
	case tar.TypeReg:
		return x.addFile(at, h, content)
	case tar.TypeLink:
		return x.root.Link(h.Linkname, h.Name)
	case tar.TypeSymlink:
		err = os.Symlink(h.Linkname, at)
	case tar.TypeFifo, tar.TypeChar, tar.TypeBlock:
		mode := map[byte]uint32{tar.TypeFifo: unix.S_IFIFO, tar.TypeChar: unix.S_IFCHR, tar.TypeBlock: unix.S_IFBLK}[h.Typeflag]
		err = unix.Mknod(at, mode, int(unix.Mkdev(uint32(h.Devmajor), uint32(h.Devminor))))
	default:
		err = fmt.Errorf("unsupported file type %q", h.Typeflag)
	}
	if err != nil {
		return err
	}
	return setAttributes(at, h)
}

// addFile creates a regular file. Chunks of zeros become holes, except the last, which sets the size.
func (x *extractor) addFile(at string, h *tar.Header, content io.Reader) error {
	f, err := os.OpenFile(at, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer x.syncAndClose(f)
	for off := int64(0); off < h.Size; off += chunkSize {
		data := x.buf[:min(chunkSize, h.Size-off)]
		if _, err = io.ReadFull(content, data); err == nil && (off+chunkSize >= h.Size || bytes.Count(data, []byte{0}) < len(data)) {
			_, err = f.WriteAt(data, off)
		}
		if err != nil {
			return err
		}
	}
	return setAttributes(at, h)
}

// setAttributes sets the owner first, because that clears setuid bits and file capabilities.
func setAttributes(at string, h *tar.Header) error {
	err := os.Lchown(at, h.Uid, h.Gid)
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, xattrPrefix); ok && !strings.HasPrefix(name, "ceph.") {
			err = cmp.Or(err, os.NewSyscallError("setxattr", unix.Lsetxattr(at, unescapeXattr.Replace(name), []byte(value), 0)))
		}
	}
	if err == nil && h.Typeflag != tar.TypeSymlink {
		err = os.Chmod(at, h.FileInfo().Mode())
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
