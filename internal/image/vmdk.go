package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
)

// vmdkHeader holds the fields of a VMDK extent header that import needs; see VMware's "Virtual Disk
// Format 5.0". Offsets and sizes are in sectors.
type vmdkHeader struct {
	version, flags       uint32
	capacity, grain      uint64
	descAt, descSize     uint64
	entries              uint32 // per grain table
	directory, overheads uint64
}

const (
	vmdkSector     = 512
	vmdkCompressed = 1 << 16
	// vmdkAtEnd is a special value for the grain directory offset in the header. It means that the
	// real offset is in the file's footer.
	vmdkAtEnd = 1<<64 - 1
	// vmdkMaxDescriptor limits how much of a descriptor is read, in bytes.
	vmdkMaxDescriptor = 64 << 10
	// vmdkQEMUDescriptorBytes is the size of the area after the header from which QEMU reads a
	// descriptor.
	vmdkQEMUDescriptorBytes = 20 * vmdkSector
)

var (
	errVMDKBacking   = notImagef("the vmdk file needs a backing file: flatten it first with `qemu-img convert -O vmdk`")
	errTooManyGrains = notImagef("the vmdk file is damaged: too many tables or grains for its size")
)

func parseVMDK(b []byte) (vmdkHeader, error) {
	var h vmdkHeader
	if len(b) < vmdkSector {
		return h, notImagef("the vmdk file is truncated: it ends inside its header")
	}
	le := binary.LittleEndian
	h = vmdkHeader{
		version: le.Uint32(b[4:]), flags: le.Uint32(b[8:]),
		capacity: le.Uint64(b[12:]), grain: le.Uint64(b[20:]),
		descAt: le.Uint64(b[28:]), descSize: le.Uint64(b[36:]),
		entries: le.Uint32(b[44:]), directory: le.Uint64(b[56:]), overheads: le.Uint64(b[64:]),
	}
	switch {
	case string(b[:4]) != "KDMV" || h.version < 1 || h.version > 3:
		return h, notImagef("the vmdk file is damaged: invalid header")
	case h.capacity == 0:
		// With zero capacity, QEMU would read the descriptor and open the files that it lists.
		return h, notImagef("the vmdk file is not self-contained: its data is in other files")
	case h.capacity > MaxSize/vmdkSector:
		return h, checkSize(MaxSize + vmdkSector)
	case h.grain < 1 || h.grain > 1<<16 || h.grain&(h.grain-1) != 0, h.entries < 1 || h.entries > 512:
		return h, notImagef("the vmdk file is damaged: %d sectors per grain, %d entries per table", h.grain, h.entries)
	}
	return h, nil
}

// checkVMDK returns the virtual size of a VMDK file. It rejects a file that would make QEMU open
// other files on this server. It also rejects a truncated file, because QEMU would read the missing
// data as zeros.
func checkVMDK(r io.ReaderAt, size int64) (uint64, error) { return checkExtent(r, size, true) }

// CheckVMDKExtent returns ErrNotImage if a sparse VMDK extent is truncated, or if QEMU would treat
// the extent as a descriptor that references other files. The extent is allowed to have a parent
// disk, or to be one of a disk's several extents.
func CheckVMDKExtent(r io.ReaderAt, size int64) error {
	_, err := checkExtent(r, size, false)
	return err
}

// checkExtent validates an extent and returns its capacity in bytes. If standalone is set, the
// extent must be a complete disk.
func checkExtent(r io.ReaderAt, size int64, standalone bool) (uint64, error) {
	b := make([]byte, vmdkSector)
	if err := readAt(r, b, 0); err != nil {
		return 0, vmdkReadError(err)
	}
	h, err := parseVMDK(b)
	if err == nil && standalone {
		err = checkDescriptor(r, size, h)
	}
	if err != nil {
		return 0, err
	}
	if h.directory == vmdkAtEnd {
		// The file ends with a footer marker, a copy of the header and an end-of-stream marker.
		if err := readAt(r, b, size-2*vmdkSector); err != nil {
			return 0, vmdkReadError(err)
		}
		footer, err := parseVMDK(b)
		if err != nil || footer.capacity != h.capacity || footer.directory == vmdkAtEnd {
			return 0, notImagef("the vmdk file is truncated: missing footer")
		}
		h = footer
	}
	return h.capacity * vmdkSector, checkGrains(r, size, h)
}

func vmdkReadError(err error) error {
	if errors.Is(err, io.EOF) {
		return notImagef("the vmdk file is damaged or truncated: it refers to data beyond its end")
	}
	return fmt.Errorf("read vmdk file: %w", err)
}

// checkDescriptor validates the embedded descriptor.
func checkDescriptor(r io.ReaderAt, size int64, h vmdkHeader) error {
	here := make([]byte, min(vmdkQEMUDescriptorBytes, max(0, size-vmdkSector)))
	if err := readAt(r, here, vmdkSector); err != nil {
		return vmdkReadError(err)
	}
	if bytes.Contains(here, []byte("parentFileNameHint")) {
		return errVMDKBacking
	}
	if h.descAt == 0 || h.descSize == 0 || h.descAt > uint64(size)/vmdkSector {
		return notImagef("the vmdk file is part of a multi-file disk: convert it first with `qemu-img convert -O qcow2`")
	}
	text := make([]byte, min(h.descSize*vmdkSector, vmdkMaxDescriptor, uint64(size)-h.descAt*vmdkSector))
	if err := readAt(r, text, int64(h.descAt*vmdkSector)); err != nil {
		return vmdkReadError(err)
	}
	text, _, _ = bytes.Cut(text, []byte{0})
	return checkDescriptorText(string(text))
}

// checkDescriptorText returns an error unless the descriptor describes a self-contained,
// single-file disk.
func checkDescriptorText(text string) error {
	extents := 0
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		value = strings.Trim(strings.TrimSpace(value), `"`)
		switch strings.TrimSpace(key) {
		case "parentFileNameHint":
			return errVMDKBacking
		case "parentCID":
			if !strings.EqualFold(value, "ffffffff") {
				return errVMDKBacking
			}
		case "createType":
			if value != "monolithicSparse" && value != "streamOptimized" {
				return notImagef("unsupported vmdk type %.40q: only monolithicSparse and streamOptimized can be imported", value)
			}
		}
		if fields := strings.Fields(line); len(fields) >= 3 && (fields[0] == "RW" || fields[0] == "RDONLY" || fields[0] == "NOACCESS") {
			if extents++; fields[2] != "SPARSE" || extents > 1 {
				return notImagef("the vmdk file stores its data in other files: convert it first with `qemu-img convert -O qcow2`")
			}
		}
	}
	if extents == 0 {
		return notImagef("the vmdk file is damaged: its descriptor lists no extents")
	}
	return nil
}

// checkGrains walks the grain tables and verifies that every grain is inside the file. Tables and
// grains cannot overlap, so the file size bounds their number. Without that bound, a small file
// that repeats the same entries could consume days of CPU time.
func checkGrains(r io.ReaderAt, size int64, h vmdkHeader) error {
	tables := (h.capacity + uint64(h.entries)*h.grain - 1) / (uint64(h.entries) * h.grain)
	if h.directory > uint64(size)/vmdkSector || tables*4 > uint64(size) {
		return vmdkReadError(io.EOF)
	}
	directory := io.NewSectionReader(r, int64(h.directory*vmdkSector), int64(tables*4))
	some := make([]byte, 64<<10)
	table := make([]byte, 4*h.entries)
	tablesLeft, grainsLeft := size/int64(len(table)), size/vmdkSector
	for left := int(tables) * 4; left > 0; {
		part := some[:min(left, len(some))]
		if _, err := io.ReadFull(directory, part); err != nil {
			return vmdkReadError(io.EOF)
		}
		left -= len(part)
		for ; len(part) > 0; part = part[4:] {
			at := binary.LittleEndian.Uint32(part)
			if at == 0 {
				continue
			}
			if tablesLeft--; tablesLeft < 0 {
				return errTooManyGrains
			}
			if err := readAt(r, table, int64(at)*vmdkSector); err != nil {
				return vmdkReadError(err)
			}
			n, err := checkTable(r, size, h, table, grainsLeft)
			if err != nil {
				return err
			}
			grainsLeft -= n
		}
	}
	return nil
}

// checkTable validates a grain table and returns its number of grains, which must not exceed limit.
func checkTable(r io.ReaderAt, size int64, h vmdkHeader, table []byte, limit int64) (n int64, err error) {
	for ; len(table) > 0; table = table[4:] {
		at := int64(binary.LittleEndian.Uint32(table))
		if at <= 1 {
			continue // unallocated or zero grain
		}
		if n++; n > limit {
			return n, errTooManyGrains
		}
		end := at*vmdkSector + int64(min(h.grain, h.capacity))*vmdkSector
		if h.flags&vmdkCompressed != 0 {
			var head [12]byte // grain marker: LBA and size
			if err := readAt(r, head[:], at*vmdkSector); err != nil {
				return n, vmdkReadError(err)
			}
			end = at*vmdkSector + int64(len(head)) + int64(binary.LittleEndian.Uint32(head[8:]))
		}
		if end > size {
			return n, vmdkReadError(io.EOF)
		}
	}
	return n, nil
}

// readAt fills p or returns an error, which is io.EOF if the file is too short.
func readAt(r io.ReaderAt, p []byte, off int64) error {
	if off < 0 {
		return io.EOF
	}
	n, err := r.ReadAt(p, off)
	if n == len(p) {
		return nil
	}
	if err == nil {
		err = io.EOF
	}
	return err
}
