// Package tartree converts a file or a directory tree to and from a POSIX tar archive, whose first entry is "." and
// stands for the top of the tree. It keeps owners, modes, modification times, links and extended attributes, and omits
// sockets. It never follows a symbolic link. Archives from other programs, such as image layers, do not belong here.
package tartree

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// chunkSize is the unit in which a backup repository deduplicates.
	chunkSize = 1 << 20
	// alignEvery is the average distance between two files that start at a chunk boundary.
	alignEvery = 4 * chunkSize
	// headerSize is the usual size of a PAX header.
	headerSize = 1536
	// maxPath bounds the depth of the tree, and so the memory and the open directories.
	maxPath     = 2 * unix.PathMax
	xattrPrefix = "SCHILY.xattr."
)

// The key of a PAX record cannot contain "=". GNU tar uses the same escapes.
var (
	escapeXattr   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescapeXattr = strings.NewReplacer("%25", "%", "%3D", "=")
)

// pathIn returns a short path to an entry of an open directory, however deep the directory is.
func pathIn(dir *os.File, name string) string {
	return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name)
}

// withoutPath removes the result of pathIn, which means nothing to a user, from an error.
func withoutPath(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return os.NewSyscallError(e.Op, e.Err)
	}
	return err
}

// counter counts the bytes that are written to it.
type counter int64

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}

type writer struct {
	tar    *tar.Writer
	offset counter
	links  map[inode]string // the first name of each inode that has several
	buf    []byte
	aligns bool
}

type inode struct{ device, number uint64 }

// Write archives the file or the directory at path. Equal trees give equal archives. It fails if a file shrinks or
// vanishes meanwhile.
func Write(to io.Writer, path string) error { return write(to, path, false) }

// WriteAligned is like Write, but pads the archive so that a backup repository can deduplicate it.
func WriteAligned(to io.Writer, path string) error { return write(to, path, true) }

func write(to io.Writer, path string, aligns bool) error {
	var in unix.Statfs_t
	if unix.Statfs(path, &in) == nil && (in.Type == unix.PROC_SUPER_MAGIC || in.Type == unix.SYSFS_MAGIC) {
		return errors.New("the files in /proc and /sys have no true size, so they cannot be archived: read them with a command")
	}
	w := &writer{links: map[inode]string{}, buf: make([]byte, chunkSize), aligns: aligns}
	w.tar = tar.NewWriter(io.MultiWriter(to, &w.offset))
	if err := w.addTree(path, "."); err != nil {
		return err
	}
	return w.tar.Close()
}

func (w *writer) addTree(path, name string) error {
	dir, err := w.add(path, name)
	if err != nil {
		return fmt.Errorf("read %.200q: %w", name, withoutPath(err))
	}
	if dir == nil {
		return nil
	}
	defer dir.Close()
	children, err := dir.Readdirnames(0)
	if err != nil {
		return fmt.Errorf("list %.200q: %w", name, err)
	}
	slices.Sort(children)
	for _, child := range children {
		if err := w.addTree(pathIn(dir, child), name+"/"+child); err != nil {
			return err
		}
	}
	return nil
}

// add archives one entry. If the entry is a directory, add opens it.
func (w *writer) add(path, name string) (dir *os.File, err error) {
	info, err := os.Lstat(path)
	if err != nil || info.Mode().Type() == fs.ModeSocket {
		return nil, err
	}
	h, err := w.header(path, name, info)
	if err != nil {
		return nil, err
	}
	if w.aligns && isAligned(h) {
		pad(h, int64(w.offset))
	}
	if err := w.tar.WriteHeader(h); err != nil || h.Size == 0 && !info.IsDir() {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil || info.IsDir() {
		return f, err
	}
	defer f.Close()
	_, err = io.CopyBuffer(w.tar, io.LimitReader(f, h.Size), w.buf)
	return nil, cmp.Or(err, w.tar.Flush())
}

// numericOwner keeps package tar from looking up the owners in this host's database.
type numericOwner struct{ fs.FileInfo }

func (numericOwner) Uname() (string, error) { return "", nil }
func (numericOwner) Gname() (string, error) { return "", nil }

func (w *writer) header(path, name string, info fs.FileInfo) (*tar.Header, error) {
	if len(name) > maxPath {
		return nil, unix.ENAMETOOLONG
	}
	h, err := tar.FileInfoHeader(numericOwner{info}, "")
	if err != nil {
		return nil, err
	}
	h.Name, h.Format, h.AccessTime, h.ChangeTime = name, tar.FormatPAX, time.Time{}, time.Time{}
	if stat := info.Sys().(*syscall.Stat_t); stat.Nlink > 1 && !info.IsDir() {
		id := inode{stat.Dev, stat.Ino}
		if h.Linkname = w.links[id]; h.Linkname != "" {
			h.Typeflag, h.Size = tar.TypeLink, 0
			return h, nil
		}
		w.links[id] = name
	}
	if h.PAXRecords, err = w.xattrs(path); err == nil && h.Typeflag == tar.TypeSymlink {
		h.Linkname, err = os.Readlink(path)
	}
	return h, err
}

// xattrs returns a file's extended attributes as PAX records, without Ceph's layouts and statistics.
func (w *writer) xattrs(path string) (map[string]string, error) {
	records := map[string]string{}
	n, err := unix.Llistxattr(path, w.buf)
	if errors.Is(err, unix.ENOTSUP) {
		return records, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list extended attributes: %w", err)
	}
	for name := range strings.SplitSeq(string(w.buf[:n]), "\x00") {
		if name == "" || strings.HasPrefix(name, "ceph.") {
			continue
		}
		if n, err = unix.Lgetxattr(path, name, w.buf); err != nil {
			return nil, fmt.Errorf("read extended attribute %q: %w", name, err)
		}
		records[xattrPrefix+escapeXattr.Replace(name)] = string(w.buf[:n])
	}
	return records, nil
}

// isAligned reports whether a file's content should start at a chunk boundary. It selects every large
// file, and a sample of the small ones, so that a change shifts only the chunks up to the next such file.
func isAligned(h *tar.Header) bool {
	return h.Typeflag == tar.TypeReg && int64(crc32.ChecksumIEEE([]byte(h.Name))%alignEvery) < h.Size+headerSize
}

// pad adds a comment to the header at the given offset, so that the header ends at a chunk boundary.
func pad(h *tar.Header, offset int64) {
	var size counter
	h.PAXRecords["comment"] = " "
	_ = tar.NewWriter(&size).WriteHeader(h) // The caller gets the same error.
	padding := -(offset + int64(size)) & (chunkSize - 1)
	if padding+int64(size) > chunkSize+1024 { // Package tar limits the records to 1 MiB.
		return
	}
	length := len("13 comment= \n") + int(padding)
	h.PAXRecords["comment"] = strings.Repeat(" ", length-len(strconv.Itoa(length)+" comment=\n"))
}
