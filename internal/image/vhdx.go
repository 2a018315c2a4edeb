package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// CheckVHDX returns ErrNotImage if a VHDX file is truncated before the end of its metadata or of
// its block allocation table. QEMU would read a file without the table as an empty disk. The data
// blocks are not checked here, because QEMU checks them. See [MS-VHDX], section 2.2.3, "Region
// Table".
func CheckVHDX(r io.ReaderAt, size int64) error {
	const tableOffset, tableSize, headerSize, entrySize = 192 << 10, 64 << 10, 16, 32
	damaged := notImagef("the vhdx file is damaged or truncated: its region table does not fit its %d bytes", size)
	table := make([]byte, tableSize)
	if err := readAt(r, table, tableOffset); errors.Is(err, io.EOF) {
		return damaged
	} else if err != nil {
		return fmt.Errorf("read vhdx region table: %w", err)
	}
	le := binary.LittleEndian
	count := le.Uint32(table[8:])
	if size%sector != 0 || count > (tableSize-headerSize)/entrySize {
		return damaged
	}
	for i := range count {
		entry := table[headerSize+i*entrySize:]
		if offset, length := le.Uint64(entry[16:]), uint64(le.Uint32(entry[24:])); offset > uint64(size) || length > uint64(size)-offset {
			return damaged
		}
	}
	return nil
}
