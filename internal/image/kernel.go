package image

import (
	"context"

	"github.com/dustin/go-humanize"
)

// Kernel and Initrd are the formats of the files for direct kernel boot. They are stored as given,
// without padding, because Xen reads the size of a gzip file from its last bytes.
const (
	Kernel Format = "kernel"
	Initrd Format = "initrd"
)

// maxBootFile limits the size of a kernel or an initrd, because a server holds both in memory.
const maxBootFile = 256 << 20

// IsBootFile reports whether f is Kernel or Initrd.
func (f Format) IsBootFile() bool { return f == Kernel || f == Initrd }

// importBootFile implements Import for the Kernel and Initrd formats.
func (s *Store) importBootFile(ctx context.Context, id string, r Request, progress func(Progress)) (*Staged, error) {
	file, _, err := s.receiveFile(ctx, r, progress)
	if err != nil {
		return nil, s.wrapNoSpace(err)
	}
	defer discard(file)
	about, err := file.Stat()
	if err != nil {
		return nil, err
	}
	if about.Size() == 0 || about.Size() > maxBootFile {
		return nil, notImagef("the %s is empty or larger than %s", r.Format, humanize.IBytes(maxBootFile))
	}
	staged := &Staged{Format: r.Format}
	if r.Format == Kernel {
		staged.Architectures = kernelArchitecture(file)
	}
	return s.stage(ctx, id, file, staged, progress)
}
