package rootfs

import (
	"archive/tar"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/argon-cluster/argon/internal/image"
)

// This file builds images from executables, directories and tarballs. The same content always
// yields the same image.

// elfArchitectures maps ELF machine types to GOARCH names.
var elfArchitectures = map[elf.Machine]string{
	elf.EM_X86_64: "amd64", elf.EM_AARCH64: "arm64", elf.EM_386: "386", elf.EM_ARM: "arm", elf.EM_RISCV: "riscv64",
	elf.EM_PPC64: "ppc64le", elf.EM_S390: "s390x", elf.EM_LOONGARCH: "loong64",
}

// imageFromExecutable builds an image from a static executable.
func imageFromExecutable(path, name, architecture string) (v1.Image, error) {
	if err := checkExecutable(path, architecture); err != nil {
		return nil, err
	}
	return oneLayer(architecture, v1.Config{Entrypoint: []string{"/" + name}}, func(w *tar.Writer) error {
		if err := w.WriteHeader(&tar.Header{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777}); err != nil {
			return err
		}
		return addFile(w, path, &tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o755})
	})
}

// checkExecutable returns an error unless the file is a statically linked executable for the given
// architecture.
func checkExecutable(path, architecture string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	f, err := readELF(file)
	if err != nil {
		return fmt.Errorf("damaged executable: %w", err)
	}
	switch made := elfArchitectures[f.Machine]; {
	case f.Type != elf.ET_EXEC && f.Type != elf.ET_DYN || f.Entry == 0:
		return errors.New("ELF file is not an executable")
	case made != architecture:
		if made == "" {
			made = f.Machine.String()
		}
		return &architectureError{"executable", made, architecture}
	}
	for _, p := range f.Progs {
		if p.Filesz > 0 {
			if _, err := p.ReadAt(make([]byte, 1), int64(p.Filesz)-1); err != nil {
				return fmt.Errorf("executable is truncated: read the end of a segment: %w", err)
			}
		}
		if p.Type == elf.PT_INTERP {
			return errors.New("executable needs shared libraries; link it statically (Go: " +
				"CGO_ENABLED=0), or build an image that includes them")
		}
	}
	return nil
}

// imageFromDir builds an image from the files in a directory.
func imageFromDir(dir, architecture string) (v1.Image, error) {
	return oneLayer(architecture, v1.Config{}, func(w *tar.Writer) error { return addTree(w, dir) })
}

// addTree adds a directory's files to a tar archive in lexical order. It omits timestamps, so that
// two copies of a directory yield the same archive. It skips everything but regular files,
// directories and links.
func addTree(w *tar.Writer, dir string) error {
	linked := map[[2]uint64]string{}
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		about, err := d.Info()
		if err != nil {
			return err
		}
		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		h := &tar.Header{Name: name, Mode: int64(unixMode(about.Mode()))}
		sys := about.Sys().(*syscall.Stat_t)
		h.Uid, h.Gid = int(sys.Uid), int(sys.Gid)
		switch about.Mode().Type() {
		case fs.ModeDir:
			h.Typeflag, h.Name = tar.TypeDir, name+"/"
			return w.WriteHeader(h)
		case fs.ModeSymlink:
			h.Typeflag = tar.TypeSymlink
			if h.Linkname, err = os.Readlink(path); err != nil {
				return err
			}
			return w.WriteHeader(h)
		case 0:
			same := [2]uint64{sys.Dev, sys.Ino}
			if first := linked[same]; sys.Nlink > 1 && first != "" {
				h.Typeflag, h.Linkname = tar.TypeLink, first
				return w.WriteHeader(h)
			}
			linked[same] = name
			h.Typeflag = tar.TypeReg
			return addFile(w, path, h)
		}
		return nil
	})
}

func unixMode(m fs.FileMode) (mode uint32) {
	mode = uint32(m.Perm())
	for bit, value := range map[fs.FileMode]uint32{fs.ModeSetuid: 0o4000, fs.ModeSetgid: 0o2000, fs.ModeSticky: 0o1000} {
		if m&bit != 0 {
			mode |= value
		}
	}
	return mode
}

func addFile(w *tar.Writer, path string, h *tar.Header) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	about, err := f.Stat()
	if err != nil {
		return err
	}
	h.Size = about.Size()
	if err := w.WriteHeader(h); err != nil {
		return err
	}
	if _, err := io.CopyN(w, f, h.Size); err != nil {
		return fmt.Errorf("read %s (it may have changed): %w", path, err)
	}
	return nil
}

// imageFromTarball builds an image from a tarball of files.
func imageFromTarball(file, architecture string) (v1.Image, error) {
	head, err := headOf(file)
	if err != nil {
		return nil, err
	}
	if image.IsCompressed(head) { // Package tarball would decompress it without any limit.
		return nil, errors.New("the archive is compressed twice, or its first file has an invalid name")
	}
	return withLayer(architecture, v1.Config{}, func() (io.ReadCloser, error) { return os.Open(file) })
}

// oneLayer builds a single-layer image from the output of the write callback, which must produce
// the same output on every call.
func oneLayer(architecture string, c v1.Config, write func(*tar.Writer) error) (v1.Image, error) {
	return withLayer(architecture, c, func() (io.ReadCloser, error) {
		r, w := io.Pipe()
		go func() { // returns when the reader is closed or has read everything
			t := tar.NewWriter(w)
			err := write(t)
			if err == nil {
				err = t.Close()
			}
			w.CloseWithError(err)
		}()
		return r, nil
	})
}

func withLayer(architecture string, c v1.Config, open tarball.Opener) (v1.Image, error) {
	layer, err := tarball.LayerFromOpener(open)
	if err != nil {
		return nil, fmt.Errorf("read image files: %w", err)
	}
	img, err := mutate.AppendLayers(empty.Image, layer)
	if err != nil {
		return nil, err
	}
	about, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	about = about.DeepCopy()
	about.OS, about.Architecture, about.Config = "linux", architecture, c
	return mutate.ConfigFile(img, about)
}
