package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// checkVDI returns the virtual size of a VDI file and rejects a truncated one, whose missing data
// QEMU would read as zeros. VDI files cannot reference other files by name, and QEMU rejects
// differencing images.
func checkVDI(r io.ReaderAt, size int64) (uint64, error) {
	const (
		header  = 512
		dynamic = 1
		static  = 2
		maxData = 1 << 47
	)
	b := make([]byte, header)
	if err := readAt(r, b, 0); errors.Is(err, io.EOF) {
		return 0, notImagef("the vdi file is truncated: it ends inside its header")
	} else if err != nil {
		return 0, fmt.Errorf("read vdi file: %w", err)
	}
	le := binary.LittleEndian
	kind, data, disk := le.Uint32(b[0x4c:]), uint64(le.Uint32(b[0x158:])), le.Uint64(b[0x170:])
	block, allocated := uint64(le.Uint32(b[0x178:])), uint64(le.Uint32(b[0x184:]))
	if err := checkSize(disk); err != nil {
		return 0, err
	}
	switch {
	case kind != dynamic && kind != static:
		return 0, notImagef("the vdi file cannot be imported: it stores only the difference from a parent image (type %d)", kind)
	case block == 0 || block > 1<<30 || allocated > maxData/block:
		return 0, notImagef("the vdi file is damaged: %d blocks of %d bytes", allocated, block)
	case data+block*allocated > uint64(size):
		return 0, notImagef("the vdi file is damaged or truncated: it has %d bytes, but its header declares %d", size, data+block*allocated)
	case uint64(le.Uint32(b[0x154:]))+4*uint64(le.Uint32(b[0x180:])) > uint64(size): // QEMU would allocate memory for the whole block map
		return 0, notImagef("the vdi file is damaged or truncated: its block map ends beyond its %d bytes", size)
	}
	return disk, nil
}
