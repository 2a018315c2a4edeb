// Package vmimport reads machines in other products' formats: libvirt XML, Proxmox VE backups and
// Incus or LXD exports of VMs and containers, xl configurations, XVA exports, an OVF with its files, and disks
// that span several files.
//
// Each product has one source file, which extracts the machine's configuration and turns its disks
// into files that a server can read. Files are read on the client (docs/decisions/0059), and only
// [Convert] runs on a server. The package leaves self-contained files such as OVAs to internal/image.
package vmimport

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
	"github.com/argon-cluster/argon/internal/image/vmimport/vma"
)

// maxDescription limits how much of an OVF descriptor is read, in bytes.
const maxDescription = 4 << 20

// Machine is a machine being imported. It occupies scratch space until Close.
type Machine struct {
	// Spec holds the vCPUs, memory, firmware, hardware model and MAC addresses found in the files.
	Spec *argonv1.MachineSpec
	// Notes lists what is not imported, one line per item.
	Notes []string
	// Uploads holds the disks, boot disk first.
	Uploads []Upload

	scratch              string
	progress             func(string)
	converter            Converter
	inputs, scratchFiles []*os.File
}

// Upload is a file to send to a server.
type Upload struct {
	Name string
	// Format is empty if the server should detect it. Size is in bytes, or 0 if unknown.
	Format image.Format
	Size   int64
	// RootDir is the directory in a system container's archive that is the root file system.
	RootDir string
	// Write writes the whole file.
	Write func(io.Writer) error
}

func newMachine() *Machine { return &Machine{Spec: &argonv1.MachineSpec{}} }

// Open reads a machine from the given files or block devices. It opens no other input files. Disks
// that must be unpacked or flattened are stored in the directory given by the scratch argument.
// Open calls progress before each slow step.
//
// If the files contain a Proxmox VE, libvirt, Incus or Xen machine definition, Open passes that
// definition to the given Converter.
func Open(ctx context.Context, paths []string, scratch string, progress func(string), convert Converter) (*Machine, error) {
	m := newMachine()
	m.scratch, m.progress, m.converter = scratch, progress, convert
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

// Close closes the input files and deletes the scratch files.
func (m *Machine) Close() {
	for _, f := range m.scratchFiles {
		_ = os.Remove(f.Name())
	}
	for _, f := range slices.Concat(m.inputs, m.scratchFiles) {
		_ = f.Close()
	}
}

func (m *Machine) open(paths []string) (files chain.Files, err error) {
	for _, path := range paths {
		if path, err = filepath.Abs(path); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(files, func(f *chain.File) bool { return f.Path == path }) {
			continue // a duplicate, as in "web.xml *"
		}
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		m.inputs = append(m.inputs, f)
		size, err := f.Seek(0, io.SeekEnd)
		if err != nil {
			return nil, err
		}
		files = append(files, &chain.File{Path: path, SectionReader: io.NewSectionReader(f, 0, size)})
	}
	return files, nil
}

// read imports the disks that a machine configuration references, and then the remaining files as
// additional disks.
func (m *Machine) read(ctx context.Context, files chain.Files) error {
	if i := slices.IndexFunc(files, isOVF); i >= 0 {
		return m.ovf(files[i], files)
	}
	var named []*chain.Disk
	var err error
	if i := slices.IndexFunc(files, func(f *chain.File) bool { return isDomain(f) || isXLConfig(f) }); i >= 0 {
		domain := files[i]
		files = slices.Delete(files, i, i+1)
		if named, err = m.domain(domain, files); err != nil {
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

// archive reports whether a file is a backup of a whole machine, and unpacks it if so.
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
	switch head, _ := buffered.Peek(4096); { // A PAX header may precede the first entry of a tar archive.
	case bytes.HasPrefix(head, []byte(vma.Magic)):
		unpack = m.proxmox
	case strings.HasPrefix(firstEntry(head), incusFolder):
		unpack = func(ctx context.Context, from io.Reader) error { return m.incus(ctx, f, from) }
	case firstEntry(head) == proxmoxContainerConfig:
		return true, m.proxmoxContainer(f, buffered)
	case bytes.HasPrefix(head, []byte(xvaMetadata+"\x00")):
		unpack = m.xva
	default:
		return false, nil
	}
	m.progress("unpacking " + f.Name())
	return true, unpack(ctx, buffered)
}

func content(f *chain.File) io.Reader { return io.NewSectionReader(f, 0, f.Size()) }

func unchanged(f *chain.File) Upload {
	return Upload{Name: f.Name(), Size: f.Size(), Write: func(w io.Writer) error { _, err := io.Copy(w, content(f)); return err }}
}

// firstEntry returns the clean name of the first entry of a tar archive, or "".
func firstEntry(head []byte) string {
	h, err := tar.NewReader(bytes.NewReader(head)).Next()
	if err != nil {
		return ""
	}
	return strings.TrimPrefix(h.Name, "./")
}

func (m *Machine) addDisk(ctx context.Context, d *chain.Disk) error {
	if d.SelfContained() {
		u := unchanged(d.File)
		if d.Raw {
			u.Format = image.Raw
		}
		m.Uploads = append(m.Uploads, u)
		return nil
	}
	m.progress("flattening " + d.Name() + " into one file")
	raw, err := m.addRaw(d.Name())
	if err != nil {
		return err
	}
	return d.Flatten(ctx, raw)
}

// addRaw creates an empty file that is later uploaded as a raw disk. The upload is compressed, so
// that the file's holes add little to the transfer.
func (m *Machine) addRaw(name string) (*os.File, error) {
	f, err := os.CreateTemp(m.scratch, "argon-import-")
	if err != nil {
		return nil, fmt.Errorf("create scratch file for %s: %w", name, err)
	}
	m.scratchFiles = append(m.scratchFiles, f)
	m.Uploads = append(m.Uploads, Upload{Name: name, Format: image.Raw, Write: func(w io.Writer) error {
		z, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
		if err != nil {
			return err
		}
		if _, err = io.Copy(z, f); err != nil {
			return err // leave the stream unterminated, so that the server rejects it
		}
		return z.Close()
	}})
	return f, nil
}

func (m *Machine) note(format string, args ...any) {
	m.Notes = append(m.Notes, fmt.Sprintf(format, args...))
}
