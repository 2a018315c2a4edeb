package browse

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/backup/fsreader"
)

const (
	// maxArchiveMemory limits the memory for names and inode numbers while writing an archive, in bytes.
	maxArchiveMemory = 128 << 20
	// entryOverhead estimates the memory of a directory entry or a map entry without its name.
	entryOverhead = 64
)

// archiver writes a directory tree as a tar archive.
type archiver struct {
	*browser
	w *tar.Writer
	// seen has the inodes of the directories, and the first path of each file with hard links.
	seen   map[uint64]string
	memory int
}

func (b *browser) writeArchive(w io.Writer, name string, dir *fsreader.File) error {
	a := &archiver{browser: b, w: tar.NewWriter(w), seen: map[uint64]string{}}
	if err := a.add(name, func() (*fsreader.File, error) { return dir, nil }); err != nil {
		return err
	}
	return a.w.Close()
}

// add writes a file and its descendants.
func (a *archiver) add(name string, stat func() (*fsreader.File, error)) error {
	var entries []fsreader.Entry
	f, err := stat()
	if err == nil {
		err = a.write(name, f)
	}
	if err == nil && f.IsDir() {
		entries, err = a.readDir(f)
	}
	if err != nil {
		return fmt.Errorf("%.200q: %w", name, err)
	}
	size := 0
	for _, e := range entries {
		size += entryOverhead + len(e.Name)
	}
	if a.memory += size; a.memory > maxArchiveMemory {
		return errors.New("too many files: extract the subdirectories separately")
	}
	for _, e := range entries {
		if err := a.add(name+"/"+e.Name, e.Stat); err != nil {
			return err
		}
	}
	a.memory -= size
	return nil
}

// write writes one header and its content.
func (a *archiver) write(name string, f *fsreader.File) (err error) {
	h := &tar.Header{Name: name, Mode: int64(f.Mode & 0o7777), Uid: int(f.UID), Gid: int(f.GID), ModTime: f.ModTime.Truncate(time.Second)}
	switch first, seen := a.seen[f.Inode]; {
	case len(name) > unix.PathMax: // This also ends a cycle if inode numbers are unknown.
		return unix.ENAMETOOLONG
	case seen && f.IsDir():
		return errors.New("corrupt file system: the directory has several parents")
	case seen:
		h.Typeflag, h.Linkname = tar.TypeLink, first
	case f.IsDir():
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
		a.remember(f, "")
	case f.Type() == unix.S_IFREG:
		if h.Typeflag, h.Size = tar.TypeReg, f.Size; f.Links > 1 {
			a.remember(f, name)
		}
	case f.Type() == unix.S_IFLNK:
		h.Typeflag = tar.TypeSymlink
		h.Linkname, err = f.Readlink()
	case f.Type() == unix.S_IFIFO:
		h.Typeflag = tar.TypeFifo
	default:
		a.warnf("skipped the device or socket %q", name)
		return nil
	}
	if err == nil {
		err = a.w.WriteHeader(h)
	}
	if err != nil || h.Size == 0 {
		return err
	}
	return f.Copy(a.w)
}

func (a *archiver) remember(f *fsreader.File, name string) {
	if f.Inode != 0 {
		a.seen[f.Inode] = name
		a.memory += entryOverhead + len(name)
	}
}
