package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file stores app images as archives, alongside the disk images.

// App is the format of app images: a `docker save` archive, an OCI layout, a self-contained
// executable, or a tarball of files.
const App Format = "app"

// AppDisk is the format of a bootable disk that runs an app. Such a disk can be built from any
// input that the App format accepts.
const AppDisk Format = "app-disk"

// RootDisk is the format of a system container's root file system: ext4 without a partition table. It is built like an
// AppDisk. Its blocks never come from a user, so servers may mount it.
const RootDisk Format = "root-disk"

// IsBuilt reports whether images of this format are made from any input that the App format accepts.
func (f Format) IsBuilt() bool { return f == App || f == AppDisk || f == RootDisk }

// RegistryScheme is the URL prefix of an image in a registry, as in oci://nginx:1.27.
const RegistryScheme = "oci://"

// ClusterScheme is the URL prefix for building a disk from an app image that is already stored in
// this cluster, as in image://nginx.
const ClusterScheme = "image://"

// AppInfo describes an app image.
type AppInfo struct {
	// Architectures lists those of the wanted architectures that the image has.
	Architectures []argonv1.Architecture
	Config        *argonv1.ImageConfig
	// Tags lists the image's fully qualified tags.
	Tags []string
	// Digest identifies the source: a manifest or index in a registry, or a file.
	Digest string
}

// Apps converts app images to a single archive format.
type Apps interface {
	Registries
	// Pack writes the archive for the file at path. If the file is an executable, name is its name
	// inside the image. Pack fails if the image has none of the wanted architectures.
	Pack(path, name string, wanted []argonv1.Architecture, w io.Writer) (AppInfo, error)
	// Pull is like Pack for a registry reference such as nginx:1.27.
	Pull(ctx context.Context, reference string, login Login, wanted []argonv1.Architecture, w io.Writer) (AppInfo, error)
	// Disk builds an AppDisk or a RootDisk from an archive. The disk file must be empty.
	Disk(ctx context.Context, format Format, archive string, disk *os.File) error
	// RestoreRoot builds a RootDisk from a tar stream, and describes the files that it could not restore.
	RestoreRoot(ctx context.Context, tar io.Reader, from Root, disk *os.File) (notes []string, _ error)
}

// importApp implements Import for the formats for which IsBuilt is true.
func (s *Store) importApp(ctx context.Context, id string, r Request, progress func(Progress)) (*Staged, error) {
	if r.Format == AppDisk && host.Architecture() != record.X86 {
		return nil, notImagef("only an x86-64 server can build a bootable disk from an app image")
	}
	if r.Format != App || len(r.Architectures) == 0 {
		r.Architectures = []argonv1.Architecture{host.Architecture()}
	}
	file, found, err := s.archive(ctx, r, progress)
	if err != nil {
		return nil, s.wrapNoSpace(err)
	}
	defer discard(file)
	if r.Format != App {
		progress(Progress{Phase: "converting"})
		archive := file
		if file, err = s.temp(); err != nil {
			return nil, err
		}
		defer discard(file)
		if err := s.apps.Disk(ctx, r.Format, archive.Name(), file); err != nil {
			return nil, s.wrapNoSpace(err)
		}
	}
	return s.stage(ctx, id, file, &Staged{Format: r.Format, Architectures: found.Architectures, App: found}, progress)
}

// stage stores a temporary file as the image with the given ID, and completes its description.
func (s *Store) stage(ctx context.Context, id string, file *os.File, staged *Staged, progress func(Progress)) (*Staged, error) {
	path, err := s.path(id)
	if err != nil {
		return nil, err
	}
	about, err := file.Stat()
	if err != nil {
		return nil, err
	}
	size := about.Size()
	if !staged.Format.IsBootFile() {
		if size, err = padToSector(file, size); err != nil {
			return nil, err
		}
	}
	sum, err := sumFile(ctx, file, size, func(done int64) { progress(Progress{"checking", done, size}) })
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	s.staged[id] = true
	s.mu.Unlock()
	staged.Size, staged.SHA256, staged.store, staged.id = size, sum, s, id
	if err := s.commit(file, path); err != nil {
		return nil, errors.Join(err, staged.Discard())
	}
	return staged, nil
}

// archive returns a temporary file that contains the archive for r, and its description.
func (s *Store) archive(ctx context.Context, r Request, progress func(Progress)) (_ *os.File, found AppInfo, err error) {
	reference, pulled := strings.CutPrefix(r.URL, RegistryScheme)
	if redacted := fetch.Redact(r.URL); pulled && redacted != r.URL {
		return nil, found, notImagef("invalid image reference %s: a reference cannot contain credentials", redacted)
	}
	archive, err := s.temp()
	if err != nil {
		return nil, found, err
	}
	phase := "unpacking"
	if pulled {
		phase = "downloading"
	}
	out := s.limitToFreeSpace(&progressWriter{Writer: archive, report: func(n int64) { progress(Progress{Phase: phase, Done: n}) }})
	if pulled {
		found, err = s.apps.Pull(ctx, reference, r.Login, r.Architectures, out)
	} else {
		found, err = s.receiveAndPack(ctx, r, out, progress)
	}
	if err != nil {
		discard(archive)
		return nil, found, err
	}
	return archive, found, nil
}

// receiveAndPack receives a file and writes its archive to w.
func (s *Store) receiveAndPack(ctx context.Context, r Request, w io.Writer, progress func(Progress)) (AppInfo, error) {
	given, digest, err := s.receiveFile(ctx, r, progress)
	if err != nil {
		return AppInfo{}, err
	}
	defer discard(given)
	if err := os.Chmod(given.Name(), 0o700); err != nil { // the file may be an executable
		return AppInfo{}, err
	}
	found, err := s.apps.Pack(given.Name(), r.Name, r.Architectures, w)
	if err != nil {
		return AppInfo{}, notImagef("%s", strings.TrimPrefix(err.Error(), "image "+filepath.Base(given.Name())+": "))
	}
	found.Digest = digest
	return found, nil
}

// importDetectedApp imports a received file that has turned out to be an app image.
func (s *Store) importDetectedApp(ctx context.Context, id string, r Request, g *Received, progress func(Progress)) (*Staged, error) {
	r = Request{Data: io.NewSectionReader(g.file, 0, MaxSize), Format: App, Name: r.Name, Architectures: r.Architectures}
	staged, err := s.importApp(ctx, id, r, progress)
	if err == nil {
		staged.App.Digest = g.digest // of the file before decompression
	}
	return staged, err
}

// receiveFile copies the input of an import, unchanged, to a temporary file.
func (s *Store) receiveFile(ctx context.Context, r Request, progress func(Progress)) (_ *os.File, digest string, err error) {
	in, err := s.openInput(ctx, r, progress)
	if err != nil {
		return nil, "", err
	}
	defer in.close()
	file, err := s.temp()
	if err != nil {
		return nil, "", err
	}
	if _, err = copyWith(ctx, s.limitToFreeSpace(file), in.source, MaxSize); err != nil {
		err = fmt.Errorf("%s image: %w", in.phase, err)
	}
	if err = cmp.Or(err, in.check(r.SHA256)); err != nil {
		discard(file)
		return nil, "", err
	}
	return file, in.digest(), nil
}

// progressWriter is a writer that calls a progress callback after each write, with the total number
// of bytes written so far.
type progressWriter struct {
	io.Writer
	n      int64
	report func(int64)
}

func (c *progressWriter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.n += int64(n)
	c.report(c.n)
	return n, err
}
