package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file keeps images of programs beside those of disks: as archives, in files like theirs.

// App is an image of a program: an archive as `docker save` writes it, an OCI layout, a program
// that needs nothing else, or a tarball of files.
const App Format = "app"

// AppDisk is a disk that boots a program. It is made of all that Program is.
const AppDisk Format = "app-disk"

// Registry begins the URL of an image that a registry has: oci://nginx:1.27.
const Registry = "oci://"

// Kept begins the URL of an image of a program that the cluster has, of which a disk is to be made:
// image://nginx.
const Kept = "image://"

// Apps makes one kind of archive of images of programs.
type Apps interface {
	// Pack makes it of a file. name is what a program is called in its image.
	Pack(path, name string, w io.Writer) error
	// Pull makes it of what a registry has, by a reference such as nginx:1.27.
	Pull(ctx context.Context, reference string, w io.Writer) error
	// Disk makes a disk of an archive, in an empty file: one that boots the program.
	Disk(ctx context.Context, archive string, disk *os.File) error
}

// importApp is Import of an image of a program, and of a disk that boots one.
func (s *Store) importApp(ctx context.Context, id string, r Request, progress func(Progress)) (*Staged, error) {
	path, err := s.path(id)
	if err != nil {
		return nil, err
	}
	file, err := s.archive(ctx, r, progress)
	if err != nil {
		return nil, s.explain(err)
	}
	defer func() { discard(file) }()
	if r.Format == AppDisk {
		progress(Progress{Phase: "converting"})
		archive := file
		defer discard(archive)
		if file, err = s.temp(); err != nil {
			return nil, err
		}
		if err := s.apps.Disk(ctx, archive.Name(), file); err != nil {
			return nil, s.explain(err)
		}
	}
	about, err := file.Stat()
	if err != nil {
		return nil, err
	}
	size, err := padded(file, about.Size())
	if err != nil {
		return nil, err
	}
	sum, err := sumFile(ctx, file, size, func(done int64) { progress(Progress{"checking", done, size}) })
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.fresh[id] = true
	s.mu.Unlock()
	staged := &Staged{Format: r.Format, Size: size, SHA256: sum, store: s, id: id}
	if err := s.keep(file, path); err != nil {
		return nil, errors.Join(err, staged.Discard())
	}
	return staged, nil
}

// archive is a temporary file with the archive of what is asked for.
func (s *Store) archive(ctx context.Context, r Request, progress func(Progress)) (*os.File, error) {
	reference, pulled := strings.CutPrefix(r.URL, Registry)
	if redacted := fetch.Redact(r.URL); pulled && redacted != r.URL {
		return nil, refuse("invalid image reference %s: a reference cannot contain credentials", redacted)
	}
	archive, err := s.temp()
	if err != nil {
		return nil, err
	}
	phase := "unpacking"
	if pulled {
		phase = "downloading"
	}
	out := s.within(&counted{Writer: archive, tell: func(n int64) { progress(Progress{Phase: phase, Done: n}) }})
	if pulled {
		err = s.apps.Pull(ctx, reference, out)
	} else {
		err = s.packed(ctx, r, out, progress)
	}
	if err != nil {
		discard(archive)
		return nil, err
	}
	return archive, nil
}

// packed takes a file in, and writes the archive of it.
func (s *Store) packed(ctx context.Context, r Request, w io.Writer, progress func(Progress)) error {
	in, err := s.begin(ctx, r, progress)
	if err != nil {
		return err
	}
	defer in.close()
	given, err := s.temp()
	if err != nil {
		return err
	}
	defer discard(given)
	if err := os.Chmod(given.Name(), 0o700); err != nil { // it may be a program
		return err
	}
	if _, err := copyWith(ctx, s.within(given), in.source, MaxSize); err != nil {
		return fmt.Errorf("%s the image: %w", in.phase, err)
	}
	if err := in.check(r.SHA256); err != nil {
		return err
	}
	if err := s.apps.Pack(given.Name(), r.Name, w); err != nil {
		return refuse("%s", strings.TrimPrefix(err.Error(), "image "+filepath.Base(given.Name())+": "))
	}
	return nil
}

// counted tells how much was written.
type counted struct {
	io.Writer
	n    int64
	tell func(int64)
}

func (c *counted) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.n += int64(n)
	c.tell(c.n)
	return n, err
}
