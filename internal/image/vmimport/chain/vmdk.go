package chain

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/image"
)

// This file parses VMDK descriptors. See VMware's "Virtual Disk Format 5.0", "The Descriptor File".

const (
	sparseMagic     = "KDMV"
	descriptorMagic = "# Disk DescriptorFile"
	// maxDescriptor limits a descriptor's size in bytes. It is enough for the extents of the
	// largest disk.
	maxDescriptor = 4 << 20
)

// extent is a VMDK extent. sectors is its length, and offset is where a flat extent starts in its
// file, in sectors.
type extent struct {
	file            *File
	kind            string
	sectors, offset int64
}

var (
	anyExtent  = regexp.MustCompile(`^(RW|RDONLY|NOACCESS)\s`)
	extentLine = regexp.MustCompile(`^(?:RW|RDONLY)\s+(\d{1,15})\s+(FLAT|VMFS|SPARSE|VMFSSPARSE)\s+"([^"]+)"\s*(\d{1,15})?$`)
	idLine     = regexp.MustCompile(`^(parent)?CID=[0-9a-fA-F]{1,8}$`)
	parentLine = regexp.MustCompile(`^parentFileNameHint\s*=\s*"(.+)"$`)
)

// readVMDK resolves a VMDK's parent and extents.
func (d *Disk) readVMDK(all Files) (backing backingRef, err error) {
	d.driver, backing.driver = "vmdk", "vmdk"
	text := d.At(0, maxDescriptor)
	holdsData := bytes.HasPrefix(text, []byte(sparseMagic))
	if holdsData {
		if len(text) < sector {
			return backing, d.damaged()
		}
		text = d.At(int64(binary.LittleEndian.Uint64(text[28:]))*sector, maxDescriptor)
	}
	text, _, _ = bytes.Cut(text, []byte{0})
	for line := range strings.Lines(string(text)) {
		switch line = strings.TrimSpace(line); {
		case idLine.MatchString(line):
			d.ids += line + "\n"
		case parentLine.MatchString(line):
			backing.file, err = all.Find(parentLine.FindStringSubmatch(line)[1], d.File)
		case anyExtent.MatchString(line) && !holdsData:
			err = d.addExtent(all, line)
		}
		if err != nil {
			return backing, err
		}
	}
	if !holdsData && d.extents == nil || len(text) == maxDescriptor {
		return backing, d.damaged()
	}
	if ids := strings.ToLower(d.ids); backing.file == nil && strings.Contains(ids, "parentcid=") &&
		!strings.Contains(ids, "parentcid=ffffffff") {
		return backing, fmt.Errorf("%s has a parent disk but does not name it", d.Name())
	}
	return backing, nil
}

func (d *Disk) addExtent(all Files, line string) (err error) {
	found := extentLine.FindStringSubmatch(line)
	if found == nil {
		return fmt.Errorf("%s has an unsupported extent %.80q: export the machine as an OVA", d.Name(), line)
	}
	p := extent{kind: found[2]}
	p.sectors, _ = strconv.ParseInt(found[1], 10, 64)
	p.offset, _ = strconv.ParseInt(cmp.Or(found[4], "0"), 10, 64)
	p.file, err = all.Find(found[3], d.File)
	d.extents = append(d.extents, p)
	return err
}

func (p extent) flat() bool { return p.kind == "FLAT" || p.kind == "VMFS" }

// check rejects an extent that references other files or is truncated. QEMU would silently pad a
// truncated extent with zeros.
func (p extent) check() error {
	switch head := p.file.At(0, sector); {
	case p.flat() && (p.offset+p.sectors)*sector > p.file.Size():
		return p.file.damaged()
	case p.flat():
	case len(head) < sector, bytes.HasPrefix(head, []byte("COWD")) && int64(binary.LittleEndian.Uint32(head[28:]))*sector > p.file.Size():
		// The header is truncated, or an ESXi (COWD) header places the next free sector beyond the
		// end of the file.
		return p.file.damaged()
	case bytes.HasPrefix(head, []byte(sparseMagic)):
		if err := image.CheckVMDKExtent(p.file, p.file.Size()); err != nil {
			return fmt.Errorf("%s: %w", p.file.Name(), err)
		}
	}
	return nil
}

// vmdkPath returns the path of the file that QEMU should open for a VMDK. If the VMDK is a
// descriptor file, vmdkPath writes a new descriptor under c.dir that references only the files that
// the user supplied.
func (c *converter) vmdkPath(d *Disk) (string, error) {
	if d.extents == nil {
		return c.paths[d.File], extent{file: d.File}.check()
	}
	dir, err := publicDir(c.dir)
	if err != nil {
		return "", err
	}
	text := fmt.Appendf(nil, "%s\nversion=1\n%screateType=\"twoGbMaxExtentSparse\"\n", descriptorMagic, d.ids)
	for i, p := range d.extents {
		if err := p.check(); err != nil {
			return "", err
		}
		if err := os.Symlink(c.paths[p.file], filepath.Join(dir, strconv.Itoa(i))); err != nil {
			return "", err
		}
		if p.flat() {
			text = fmt.Appendf(text, "RW %d FLAT \"%d\" %d\n", p.sectors, i, p.offset)
		} else {
			text = fmt.Appendf(text, "RW %d %s \"%d\"\n", p.sectors, p.kind, i)
		}
	}
	path := filepath.Join(dir, "disk.vmdk")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		return path, err
	}
	return path, os.Chmod(path, 0o644) // override the umask
}
