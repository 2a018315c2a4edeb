package rootfs

import (
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// maxProgramHeaderBytes is the kernel's limit on an ELF program header table.
const maxProgramHeaderBytes = 64 << 10

// readELF parses the file header and the program headers of an untrusted ELF file. It hides the
// sections from debug/elf, which would otherwise decompress the table of section names and copy a
// name for each section. A crafted 1 MiB file could make those copies take 64 GiB of memory.
func readELF(r io.ReaderAt) (*elf.File, error) {
	header := make([]byte, binary.Size(elf.Header64{}))
	if _, err := r.ReadAt(header, 0); err != nil {
		return nil, fmt.Errorf("read the ELF header: %w", err)
	}
	var order binary.ByteOrder = binary.LittleEndian
	if elf.Data(header[elf.EI_DATA]) == elf.ELFDATA2MSB {
		order = binary.BigEndian
	}
	// These slices refer to fields of the ELF header. shoff covers e_shoff. The "counts" slice
	// covers e_phentsize, e_phnum, e_shentsize, e_shnum and e_shstrndx.
	shoff, counts, sectionsAt := header[40:48], header[54:64], order.Uint64(header[40:])
	if elf.Class(header[elf.EI_CLASS]) == elf.ELFCLASS32 {
		shoff, counts, sectionsAt = header[32:36], header[42:52], uint64(order.Uint32(header[32:]))
	}
	tableBytes := func(b []byte) uint64 { return uint64(order.Uint16(b)) * uint64(order.Uint16(b[2:])) }
	if tableBytes(counts) > maxProgramHeaderBytes {
		return nil, errors.New("the program header table is too large")
	}
	if size := tableBytes(counts[4:]); size > 0 {
		if _, err := r.ReadAt(make([]byte, 1), int64(sectionsAt+size-1)); err != nil {
			return nil, fmt.Errorf("the section header table is truncated: %w", err)
		}
	}
	clear(shoff)
	clear(counts[4:])
	return elf.NewFile(patchedHeader{r, header})
}

// patchedHeader is a file whose first bytes are replaced by header.
type patchedHeader struct {
	file   io.ReaderAt
	header []byte
}

// ReadAt implements io.ReaderAt.
func (p patchedHeader) ReadAt(b []byte, off int64) (int, error) {
	n, err := p.file.ReadAt(b, off)
	if off >= 0 && off < int64(len(p.header)) {
		copy(b[:n], p.header[off:])
	}
	return n, err
}
