package fsreader

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// tarIndex is the tree of the files in an archive. Its maps are keyed by clean, absolute paths.
type tarIndex struct {
	files     map[string]*File
	children  map[string][]string
	nameBytes int
}

// OpenTar reads all headers of an uncompressed tar archive that has no sparse files.
func OpenTar(archive *io.SectionReader) (FS, error) {
	archive = io.NewSectionReader(archive, 0, archive.Size())
	x := &tarIndex{files: map[string]*File{}, children: map[string][]string{}}
	root := x.file("/")
	for r := tar.NewReader(archive); len(x.files) <= MaxEntries && x.nameBytes <= maxDirBytes; {
		h, err := r.Next()
		if err == io.EOF { // A wrapped io.EOF comes from a broken connection.
			return FS{Root: root}, nil
		}
		if err == nil {
			err = x.add(h, archive)
		}
		if err != nil {
			return FS{}, fmt.Errorf("read tar archive: %w", err)
		}
	}
	return FS{}, errors.New("the archive has too many files to browse: export or restore the backup")
}

// file returns the file at a path. It creates missing files as directories.
func (x *tarIndex) file(name string) *File {
	if f := x.files[name]; f != nil {
		return f
	}
	f := &File{Inode: uint64(len(x.files) + 1), Mode: unix.S_IFDIR | 0o755, Links: 1}
	f.ReadDir = func() (entries []Entry, _ error) {
		for _, child := range x.children[name] {
			entries = append(entries, Entry{path.Base(child), func() (*File, error) { return x.files[child], nil }})
		}
		return entries, nil
	}
	x.files[name] = f
	if parent := path.Dir(name); parent != name {
		x.file(parent)
		x.children[parent] = append(x.children[parent], name)
	}
	return f
}

// add adds a file whose content starts at the archive's current offset.
func (x *tarIndex) add(h *tar.Header, archive *io.SectionReader) error {
	if len(h.Name) > 16*unix.PathMax {
		return corrupt("file name")
	}
	x.nameBytes += len(h.Name) + len(h.Linkname)
	// The header's strings can share their memory with large PAX records, so they are copied.
	name, target := path.Clean("/"+h.Name), strings.Clone(h.Linkname)
	f := x.file(name)
	f.Mode, f.UID, f.GID, f.ModTime = uint16(h.Mode&0o7777), uint32(h.Uid), uint32(h.Gid), h.ModTime
	switch h.Typeflag {
	case tar.TypeDir:
		f.Mode |= unix.S_IFDIR
	case tar.TypeFifo:
		f.Mode |= unix.S_IFIFO
	case tar.TypeSymlink:
		f.Mode, f.Size = f.Mode|unix.S_IFLNK, int64(len(target))
		f.Copy = func(w io.Writer) error { return copyInline(w, []byte(target), f.Size) }
	case tar.TypeReg:
		off, _ := archive.Seek(0, io.SeekCurrent) // cannot fail
		f.Mode, f.Size = f.Mode|unix.S_IFREG, h.Size
		f.Copy = func(w io.Writer) error {
			return (&extentMap{extents: []extent{{0, off, f.Size}}}).copy(w, archive, f.Size)
		}
	case tar.TypeLink:
		if f = x.files[path.Clean("/"+target)]; f == nil {
			return corrupt("hard link")
		}
		f.Links++
		x.files[name] = f
	}
	return nil
}
