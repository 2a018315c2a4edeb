package chain

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"unicode/utf16"

	"github.com/argon-cluster/argon/internal/volume"
)

// The code in this file reads the VHD format without QEMU, because QEMU treats a differencing VHD
// as a complete disk. See Microsoft's "Virtual Hard Disk Image Format Specification", 1.0.

const (
	vhdMagic = "conectix"
	// Disk types.
	vhdFixed, vhdDynamic, vhdDifferencing = 2, 3, 4
	// vhdUnused is the block allocation table entry of an unallocated block.
	vhdUnused = 1<<32 - 1
	// vhdBlock is the default block size in bytes.
	vhdBlock = 2 << 20
)

// vhd holds the disk size, block size and table offset, in bytes. A fixed disk has no table.
type vhd struct{ size, block, table int64 }

// footerOf returns a file's VHD footer, or nil if it has none.
func footerOf(f *File) []byte {
	if b := f.At(f.Size()-sector, sector); len(b) == sector && bytes.HasPrefix(b, []byte(vhdMagic)) {
		return b
	}
	return nil
}

// vhdSum returns the checksum of the VHD footer or header in b. The last argument is the offset of
// the checksum field in b.
func vhdSum(b []byte, at int) (sum uint32) {
	for i, c := range b {
		if i < at || i >= at+4 {
			sum += uint32(c)
		}
	}
	return ^sum
}

// readVHD parses a VHD and finds its parent by UUID, because names change when files are copied.
func (d *Disk) readVHD(all Files) (backingRef, error) {
	foot := footerOf(d.File)
	if foot == nil || be.Uint32(foot[64:]) != vhdSum(foot, 64) || be.Uint64(foot[48:]) > volume.MaxSize {
		return backingRef{}, d.damaged()
	}
	v, kind := &vhd{size: int64(be.Uint64(foot[48:])), block: vhdBlock}, be.Uint32(foot[60:])
	d.driver, d.vhd = "vpc", v
	if kind == vhdFixed && v.size <= d.Size()-sector {
		return backingRef{}, nil
	}
	head := d.At(int64(be.Uint64(foot[16:])), 2*sector)
	if kind != vhdDynamic && kind != vhdDifferencing || len(head) < 2*sector || be.Uint32(head[36:]) != vhdSum(head, 36) {
		return backingRef{}, d.damaged()
	}
	v.table, v.block = int64(be.Uint64(head[16:])), int64(be.Uint32(head[32:]))
	if v.table <= 0 || v.block%(8*sector) != 0 || v.block > 128*vhdBlock || int64(be.Uint32(head[28:]))*v.block < max(1, v.size) {
		return backingRef{}, d.damaged()
	}
	if kind == vhdDynamic {
		return backingRef{}, nil
	}
	for _, f := range all {
		if other := footerOf(f); f != d.File && other != nil && bytes.Equal(other[68:84], head[40:56]) {
			return backingRef{f, d.driver}, nil
		}
	}
	var name []uint16
	for b := head[64:576]; len(b) > 0 && be.Uint16(b) != 0; b = b[2:] {
		name = append(name, be.Uint16(b))
	}
	return backingRef{}, fmt.Errorf("%s needs its parent %.200q: add that file to the import", d.Name(), string(utf16.Decode(name)))
}

// writeVHD writes the parents' data and then overlays this file's sectors.
func (d *Disk) writeVHD(ctx context.Context, to io.WriterAt) error {
	if d.parent != nil {
		if err := d.parent.writeVHD(ctx, to); err != nil {
			return err
		}
	}
	for off := int64(0); off < d.vhd.size && ctx.Err() == nil; off += d.vhd.block {
		data, has, err := d.vhdBlockAt(off)
		if err != nil {
			return err
		}
		if d.parent == nil && len(bytes.TrimLeft(data, "\x00")) == 0 {
			continue // a hole
		}
		for from, end := 0, 0; from < len(data); from = end + sector {
			for end = from; end < len(data) && has(end/sector); {
				end += sector
			}
			if _, err := to.WriteAt(data[from:min(end, len(data))], off+int64(from)); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// vhdBlockAt returns the block at disk offset off and a function that reports which of its sectors
// are present.
func (d *Disk) vhdBlockAt(off int64) (data []byte, has func(sector int) bool, err error) {
	v, at, bitmap := d.vhd, off, 0
	if v.table != 0 {
		entry := d.At(v.table+off/v.block*4, 4)
		if len(entry) < 4 {
			return nil, nil, d.damaged()
		}
		if be.Uint32(entry) == vhdUnused {
			return nil, nil, nil
		}
		at, bitmap = int64(be.Uint32(entry))*sector, int(v.block/sector/8+sector-1)/sector*sector
	}
	size := bitmap + int(min(v.block, v.size-off))
	b := d.At(at, size)
	if len(b) < size {
		return nil, nil, d.damaged()
	}
	return b[bitmap:], func(n int) bool { return bitmap == 0 || b[n/8]&(0x80>>(n%8)) != 0 }, nil
}
