package rootfs

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/image"
)

// LoadOptions configures Load.
type LoadOptions struct {
	// Architecture is the required GOARCH. It defaults to that of this host.
	Architecture string
	// Name is the file name of an executable inside its image. It defaults to the source's file
	// name.
	Name string
	// Spool is the directory for the decompressed copy of a compressed archive, which exists while
	// the image is open. It defaults to the system's temporary directory.
	Spool string
	// MaxSpoolBytes limits the size of the decompressed copy in Spool. Zero means no limit.
	MaxSpoolBytes int64
}

// Image is a loaded image. The caller must close it.
type Image struct {
	v1.Image
	// Tags lists the references under which the image was saved or pulled. They are not validated.
	Tags []string
	// SourceDigest is the digest of the manifest or index from which the image was pulled.
	SourceDigest string

	spool *os.File // nil if the source was not compressed
	// plain is set for a Docker archive with uncompressed layers.
	plain []plainLayer
}

// Close releases the image's temporary file.
func (i *Image) Close() error {
	if i.spool == nil {
		return nil
	}
	return i.spool.Close()
}

// Write writes the image as an archive that Load can read. The output is deterministic.
func (i *Image) Write(w io.Writer) error {
	var err error
	if len(i.plain) > 0 {
		err = i.writePlain(w)
	} else {
		err = tarball.Write(name.MustParseReference("argon.local/image:latest"), i.Image, w)
	}
	if err != nil {
		return fmt.Errorf("write image: %w", err)
	}
	return nil
}

// Load loads an image from a file or directory. It accepts a `docker save` or skopeo archive, an
// OCI layout, a static executable, or a directory or tarball of files.
func Load(path string, o LoadOptions) (*Image, error) {
	o.Architecture = cmp.Or(o.Architecture, runtime.GOARCH)
	img, err := load(path, o)
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", filepath.Base(path), err)
	}
	about, err := img.ConfigFile()
	if err == nil && len(about.RootFS.DiffIDs) > maxLayers {
		err = ErrMetadataTooLarge
	}
	if err == nil {
		err = checkArchitecture(img, o.Architecture)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("image %s: %w", filepath.Base(path), err), img.Close())
	}
	return img, nil
}

func load(path string, o LoadOptions) (*Image, error) {
	about, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case about.IsDir():
		img, err := loadDir(path, o)
		return &Image{Image: img}, err
	case !about.Mode().IsRegular():
		return nil, errors.New("not a regular file or directory")
	}
	head, err := headOf(path)
	if err != nil {
		return nil, err
	}
	if bytes.HasPrefix(head, []byte("\x7fELF")) {
		img, err := imageFromExecutable(path, cmp.Or(o.Name, filepath.Base(path)), o.Architecture)
		return &Image{Image: img}, err
	}
	spool, err := decompressToSpool(path, o.Spool, cmp.Or(o.MaxSpoolBytes, math.MaxInt64))
	if err != nil {
		return nil, err
	}
	if spool != nil {
		path = filetree.PathOf(spool)
	}
	img := &Image{spool: spool}
	parts, err := scan(path)
	if err == nil {
		img.Tags = savedTags(parts)
		img.Image, err = loadTar(parts, o)
	}
	if err == nil && !parts.has(indexName) && parts.has("manifest.json") {
		img.plain = plainLayers(parts, img)
	}
	if err != nil && spool != nil {
		err = errors.Join(err, spool.Close())
	}
	return img, err
}

func headOf(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	head, err := io.ReadAll(io.LimitReader(f, 512))
	if err == nil && len(head) == 0 {
		err = errors.New("file is empty")
	}
	return head, err
}

// decompressToSpool decompresses a file into an unlinked temporary file. It returns nil if the file
// is not compressed.
func decompressToSpool(path, dir string, limit int64) (_ *os.File, err error) {
	from, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer from.Close()
	r, err := image.Decompress(from)
	if r == nil || err != nil {
		return nil, err
	}
	defer r.Close()
	to, err := os.CreateTemp(dir, "argon-image-")
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, to.Close())
		}
	}()
	if err := os.Remove(to.Name()); err != nil {
		return nil, err
	}
	space, err := newSpaceGuard(filepath.Dir(to.Name()))
	if err != nil {
		return nil, err
	}
	if _, err := io.Copy(to, limitedReader{context.Background(), guardedReader{r, space}, &limit}); err != nil {
		return nil, err
	}
	return to, nil
}

func loadDir(dir string, o LoadOptions) (v1.Image, error) {
	if _, err := os.Stat(filepath.Join(dir, indexName)); err == nil {
		return layoutImage(dirFiles(dir), o.Architecture)
	}
	return imageFromDir(dir, o.Architecture)
}

// loadTar detects a tar file's format from its entries and loads it.
func loadTar(parts tarFiles, o LoadOptions) (v1.Image, error) {
	file := parts.file
	switch {
	case parts.sparse && (parts.has(indexName) || parts.has("manifest.json")):
		// No tool writes such an archive. A sparse layer could claim a size that takes years to hash.
		return nil, errors.New("damaged image: the archive has a sparse file")
	case parts.has(indexName):
		return layoutImage(parts, o.Architecture)
	case parts.has("manifest.json"):
		if parts.links > maxLayers { // package tarball holds one open file for each link in a chain of links
			return nil, ErrMetadataTooLarge
		}
		if err := checkDockerArchive(file); err != nil {
			return nil, readError(err)
		}
		img, err := tarball.ImageFromPath(file, nil)
		if err != nil {
			return nil, fmt.Errorf("damaged image: %w", err)
		}
		return img, nil
	}
	return imageFromTarball(file, o.Architecture)
}

// tarFiles indexes the offset and length of each file in a tar archive.
type tarFiles struct {
	file  string
	parts map[string][2]int64
	// links counts the symlinks and hard links.
	links int
	// sparse is set if any file is sparse.
	sparse bool
}

func (t tarFiles) has(name string) bool { _, ok := t.parts[name]; return ok }

// maxParts and maxPartName bound the memory needed to index a tar archive. At most maxParts files
// are indexed, and files with names longer than maxPartName are skipped. An image archive has few
// files, and their names are short.
const maxParts, maxPartName = 100_000, 256

func scan(file string) (tarFiles, error) {
	t := tarFiles{file: file, parts: map[string][2]int64{}}
	f, err := os.Open(file)
	if err != nil {
		return t, err
	}
	defer f.Close()
	var dataEnd int64 // end offset of the last entry's data; 0 before the first entry
	for r := tar.NewReader(f); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) && dataEnd > 0 {
			return t, checkTrailer(f, dataEnd)
		}
		if dataEnd == 0 && err != nil {
			return t, errors.New("unrecognized image format; " +
				"use a `docker save` archive, an OCI layout, an executable, or a tarball or directory of files")
		}
		if err != nil {
			return t, fmt.Errorf("damaged image: %w", err)
		}
		if _, err := cleanPath(h.Name); err != nil {
			return t, fmt.Errorf("%.200s: %w", h.Name, err)
		}
		at, err := f.Seek(0, io.SeekCurrent)
		if err != nil {
			return t, err
		}
		if dataEnd = at; h.Typeflag == tar.TypeReg && !isSparse(h) {
			dataEnd += h.Size // Sparse files are excluded, because their size differs from their length in the archive.
		}
		t.sparse = t.sparse || isSparse(h)
		if h.Typeflag == tar.TypeSymlink || h.Typeflag == tar.TypeLink {
			t.links++
		}
		if name := path.Clean(h.Name); len(t.parts) < maxParts && len(name) <= maxPartName {
			// Clone the name, which can share memory with a PAX header of 1 MiB.
			t.parts[strings.Clone(name)] = [2]int64{at, h.Size}
		}
	}
}

// checkTrailer rejects a tar file that was truncated between two entries: a block of zeros must
// follow dataEnd.
func checkTrailer(f *os.File, dataEnd int64) error {
	end := make([]byte, 512)
	about, err := f.Stat()
	if err == nil {
		_, err = f.ReadAt(end, about.Size()-int64(len(end)))
	}
	if err == nil && (about.Size()-dataEnd < int64(len(end)) || !filetree.IsZero(end)) {
		err = errors.New("damaged image: archive is truncated")
	}
	return err
}
