package image

import (
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"
)

// Fields of L1 and L2 table entries, and QEMU's limit on the L1 table.
const (
	qcow2OffsetMask = 0x00ff_ffff_ffff_fe00
	qcow2Compressed = 1 << 62
	qcow2Zero       = 1 << 0
	qcow2MaxL1Bytes = 32 << 20
)

// qcow2Walk follows the active L1 and L2 tables of a file.
type qcow2Walk struct {
	qcow2Header
	r        io.ReaderAt
	fileSize uint64
	// decompressed counts the compressed clusters that end in the file's last sector.
	decompressed int
}

// checkQCOW2Tables verifies that every table and data cluster lies inside the file. QEMU reads
// zeros beyond the end, and `qemu-img check` misses a lost L1 table and a partial last cluster.
func checkQCOW2Tables(r io.ReaderAt, size int64, h qcow2Header) error {
	w := &qcow2Walk{qcow2Header: h, r: r, fileSize: uint64(size)}
	if h.l1Entries > qcow2MaxL1Bytes/8 {
		return notImagef("the qcow2 file is damaged: its L1 table has %d entries", h.l1Entries)
	}
	l1, l2 := make([]byte, 8*h.l1Entries), make([]byte, w.clusterSize())
	if err := w.read(l1, h.l1Offset); err != nil {
		return err
	}
	// In a valid file each L2 table occupies its own cluster, so there cannot be more tables than
	// clusters. This limit rejects a malicious file that references one table many times.
	tablesLeft := w.fileSize / w.clusterSize()
	perTable := w.clusterSize() / w.entrySize() * w.clusterSize()
	for guest := uint64(0); len(l1) > 0 && guest < h.size; l1, guest = l1[8:], guest+perTable {
		offset := binary.BigEndian.Uint64(l1) & qcow2OffsetMask
		if offset == 0 {
			continue
		}
		if err := w.read(l2, offset); err != nil {
			return err
		}
		if tablesLeft == 0 {
			return notImagef("the qcow2 file is damaged: it has more L2 tables than clusters")
		}
		tablesLeft--
		if err := w.checkL2(l2, guest); err != nil {
			return err
		}
	}
	return nil
}

func (w *qcow2Walk) clusterSize() uint64 { return 1 << w.clusterBits }

func (w *qcow2Walk) entrySize() uint64 {
	if w.subclusters {
		return 16
	}
	return 8
}

func (w *qcow2Walk) truncated() error {
	return notImagef("the qcow2 file is damaged or truncated: it refers to data beyond its %d bytes", w.fileSize)
}

func (w *qcow2Walk) read(p []byte, offset uint64) error {
	err := readAt(w.r, p, int64(offset))
	if errors.Is(err, io.EOF) {
		return w.truncated()
	}
	if err != nil {
		return fmt.Errorf("read qcow2 table: %w", err)
	}
	return nil
}

// checkL2 checks the clusters of an L2 table. guest is the virtual disk offset that the table's
// first entry maps.
func (w *qcow2Walk) checkL2(table []byte, guest uint64) error {
	for ; len(table) > 0 && guest < w.size; table, guest = table[w.entrySize():], guest+w.clusterSize() {
		entry, used := binary.BigEndian.Uint64(table), w.clusterSize()
		switch {
		case entry&qcow2Compressed != 0:
			if err := w.checkCompressed(entry); err != nil {
				return err
			}
			continue
		case w.subclusters: // a cluster has 32 subclusters; count up to the last allocated one
			used = uint64(bits.Len32(binary.BigEndian.Uint32(table[12:]))) * (w.clusterSize() / 32)
		case entry&qcow2Zero != 0:
			continue
		}
		if offset := entry & qcow2OffsetMask; offset != 0 && used > 0 && offset+min(used, w.size-guest) > w.fileSize {
			return w.truncated()
		}
	}
	return nil
}

// checkCompressed checks that a compressed cluster lies inside the file. The L2 entry rounds the
// cluster's length up to whole sectors, so even a complete file can end within the cluster's last
// sector. If the file ends there, the cluster must be decompressed to find out whether it is
// complete.
func (w *qcow2Walk) checkCompressed(entry uint64) error {
	offsetBits := 62 - (w.clusterBits - 8)
	offset := entry & (1<<offsetBits - 1)
	sectors := (entry&(qcow2Compressed-1))>>offsetBits + 1
	end := offset/sector*sector + sectors*sector
	if end <= w.fileSize {
		return nil
	}
	// Each compressed cluster that ends in the file's last sector occupies at least one byte of
	// that sector. In a valid file, the number of such clusters is therefore at most the sector
	// size in bytes. This bound limits how many clusters must be decompressed.
	if w.decompressed++; offset >= w.fileSize || w.decompressed > sector {
		return w.truncated()
	}
	data := io.NewSectionReader(w.r, int64(offset), int64(w.fileSize-offset))
	cluster := flate.NewReader(data)
	if w.zstd {
		z, err := zstd.NewReader(data, zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true))
		if err != nil {
			return fmt.Errorf("decompress qcow2 cluster: %w", err)
		}
		cluster = z.IOReadCloser()
	}
	defer cluster.Close()
	if _, err := io.CopyN(io.Discard, cluster, int64(w.clusterSize())); err != nil {
		return w.truncated()
	}
	return nil
}

// CheckQCOW2Layer returns ErrNotImage if a qcow2 file is truncated. The file may have a backing file.
func CheckQCOW2Layer(r io.ReaderAt, size int64) error {
	head, err := readHead(r, size)
	if err != nil {
		return err
	}
	h, err := parseQCOW2Layer(head)
	if err != nil {
		return err
	}
	return checkQCOW2Tables(r, size, h)
}
