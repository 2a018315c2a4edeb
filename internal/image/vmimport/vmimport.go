// Package vmimport reads machines as other products keep them: libvirt's XML, a backup of Proxmox VE, an
// export of Incus or LXD, an OVF with its files, and disks that are in several files.
//
// What lives here: one file for each product, which says what the machine had, and makes files of its disks
// that a server can read. This runs where the command does (docs/decisions/0059). What must not: the API,
// and what is whole in one file, such as an OVA (internal/image).
package vmimport

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/klauspost/compress/zstd"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
	"github.com/argon-cluster/argon/internal/image/vmimport/vma"
)

// maxDescription bounds what is read of a machine's description, in bytes.
const maxDescription = 4 << 20

// Machine is one from elsewhere. It needs room until Close.
type Machine struct {
	// Spec has what the files say of processors, memory, firmware, model and hardware addresses.
	Spec *argonv1.MachineSpec
	// Notes say what does not come with it, a line each.
	Notes []string
	// Uploads are its disks; the first one boots.
	Uploads []Upload

	scratch     string
	say         func(string)
	given, made []*os.File
}

// Upload is a file for a server.
type Upload struct {
	Name string
	// Format is empty if the server is to look, and Size, in bytes, 0 if it is not known.
	Format image.Format
	Size   int64
	// Write writes all of it.
	Write func(io.Writer) error
}

func newMachine() *Machine { return &Machine{Spec: &argonv1.MachineSpec{}} }

// Open reads files or block devices, and no others than these. Disks that have to be unpacked or put
// together are kept in the directory scratch. say is told each step that takes long.
func Open(ctx context.Context, paths []string, scratch string, say func(string)) (*Machine, error) {
	m := newMachine()
	m.scratch, m.say = scratch, say
	files, err := m.open(paths)
	if err == nil {
		err = m.read(ctx, files)
	}
	if err != nil {
		m.Close()
		return nil, err
	}
	return m, nil
}

// Close gives the room back.
func (m *Machine) Close() {
	for _, f := range m.made {
		_ = os.Remove(f.Name())
	}
	for _, f := range slices.Concat(m.given, m.made) {
		_ = f.Close()
	}
}

func (m *Machine) open(paths []string) (files chain.Files, err error) {
	for _, path := range paths {
		if path, err = filepath.Abs(path); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(files, func(f *chain.File) bool { return f.Path == path }) {
			continue // as in "web.xml *"
		}
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		m.given = append(m.given, f)
		size, err := f.Seek(0, io.SeekEnd)
		if err != nil {
			return nil, err
		}
		files = append(files, &chain.File{Path: path, SectionReader: io.NewSectionReader(f, 0, size)})
	}
	return files, nil
}

// read takes the disks that a description names, and then the other files as further disks.
func (m *Machine) read(ctx context.Context, files chain.Files) error {
	if i := slices.IndexFunc(files, isOVF); i >= 0 {
		return m.ovf(files[i], files)
	}
	var named []*chain.Disk
	var err error
	if i := slices.IndexFunc(files, isDomain); i >= 0 {
		domain := files[i]
		files = slices.Delete(files, i, i+1)
		if named, err = m.libvirt(domain, files); err != nil {
			return err
		}
	} else if is, err := m.archive(ctx, files[0]); err != nil {
		return fmt.Errorf("%s: %w", files[0].Name(), err)
	} else if is {
		files = files[1:]
	}
	disks, err := files.Disks(named)
	if err != nil {
		return err
	}
	for _, d := range disks {
		if err := m.addDisk(ctx, d); err != nil {
			return err
		}
	}
	return nil
}

// archive unpacks a file if it is a backup of a whole machine, and reports whether it is.
func (m *Machine) archive(ctx context.Context, f *chain.File) (is bool, err error) {
	from := content(f)
	if plain, err := image.Decompress(content(f)); err != nil {
		return false, err
	} else if plain != nil {
		defer plain.Close()
		from = plain
	}
	buffered := bufio.NewReaderSize(from, 1<<20)
	var unpack func(context.Context, io.Reader) error
	switch head, _ := buffered.Peek(512); {
	case bytes.HasPrefix(head, []byte(vma.Mark)):
		unpack = m.proxmox
	case bytes.HasPrefix(head, []byte(incusFolder)):
		unpack = m.incus
	default:
		return false, nil
	}
	m.say("unpacking " + f.Name())
	return true, unpack(ctx, buffered)
}

func content(f *chain.File) io.Reader { return io.NewSectionReader(f, 0, f.Size()) }

func (m *Machine) addDisk(ctx context.Context, d *chain.Disk) error {
	if d.Whole() {
		u := Upload{Name: d.Name(), Size: d.Size(), Write: func(w io.Writer) error { _, err := io.Copy(w, content(d.File)); return err }}
		if d.Raw {
			u.Format = image.Raw
		}
		m.Uploads = append(m.Uploads, u)
		return nil
	}
	m.say("putting " + d.Name() + " together")
	raw, err := m.addRaw(d.Name())
	if err != nil {
		return err
	}
	return d.Flatten(ctx, raw)
}

// addRaw makes an empty file that is sent as a raw disk: compressed, for its holes.
func (m *Machine) addRaw(name string) (*os.File, error) {
	f, err := os.CreateTemp(m.scratch, "argon-import-")
	if err != nil {
		return nil, fmt.Errorf("make room for %s: %w", name, err)
	}
	m.made = append(m.made, f)
	m.Uploads = append(m.Uploads, Upload{Name: name, Format: image.Raw, Write: func(w io.Writer) error {
		z, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
		if err != nil {
			return err
		}
		if _, err = io.Copy(z, f); err != nil {
			return err // without an end, what was sent is no disk
		}
		return z.Close()
	}})
	return f, nil
}

func (m *Machine) note(format string, args ...any) {
	m.Notes = append(m.Notes, fmt.Sprintf(format, args...))
}
