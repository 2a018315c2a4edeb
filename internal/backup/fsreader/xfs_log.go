package fsreader

import (
	"cmp"
	"errors"
	"io"
	"slices"
	"sort"
)

// This file replays an XFS log. See "XFS Algorithms & Data Structures", chapter "Journaling Log". Only
// buffer and inode items matter to a reader. The other items account for space, or describe
// operations that had not finished.

const (
	sectorSize = 512

	xlogMagic         = 0xfeedbabe
	xlogLittleEndian  = 1
	xlogMaxRecordSize = 256 << 10
	// xlogMaxInFlight is the number of sectors that can be written out of order: eight records.
	xlogMaxInFlight = 8 * xlogMaxRecordSize / sectorSize
	// xlogHeaderSpan is the number of payload bytes that one header sector describes.
	xlogHeaderSpan = 32 << 10
	// xlogChunkSize is the granularity at which buffers are logged.
	xlogChunkSize = 128

	xlogOpStart     = 0x1
	xlogOpCommit    = 0x2
	xlogOpContinues = 0x4
	xlogOpContinued = 0x8
	xlogOpUnmount   = 0x20

	xlogItemInode  = 0x123b
	xlogItemBuffer = 0x123c

	xlogInodeData    = 0x2
	xlogInodeExtents = 0x4
	xlogInodeRoot    = 0x8
)

// xlog is a ring of sectors, each stamped with the cycle in which it was written. A position in the
// log is cycle*sectors + sector.
type xlog struct {
	dev             io.ReaderAt
	offset, sectors int64
}

// xlogRecord is one write to the log. Recovery needs the records from the position tail onward.
type xlogRecord struct {
	tail, end int64
	opCount   uint32
	ops       []byte
}

func (l xlog) position(lsn []byte) int64 {
	return int64(be.Uint32(lsn))*l.sectors + int64(be.Uint32(lsn[4:]))
}

func (l xlog) read(position, sectors int64) ([]byte, error) {
	p, start := make([]byte, sectors*sectorSize), position%l.sectors
	wrap := min(sectors, l.sectors-start) * sectorSize
	return p, cmp.Or(readFull(l.dev, p[:wrap], l.offset+start*sectorSize), readFull(l.dev, p[wrap:], l.offset))
}

// readRecord returns nil if no completely written record starts at the position. A snapshot does not
// tear sectors, so their cycle stamps decide that.
func (l xlog) readRecord(position int64) (*xlogRecord, error) {
	h, err := l.read(position, 1)
	if err != nil || be.Uint32(h) != xlogMagic || l.position(h[16:]) != position || be.Uint32(h[12:]) == 0 {
		return nil, err
	}
	length, headers := int64(be.Uint32(h[12:])), max(1, (int64(be.Uint32(h[320:]))+xlogHeaderSpan-1)/xlogHeaderSpan)
	if max(length, headers*xlogHeaderSpan) > xlogMaxRecordSize {
		return nil, corrupt("log record")
	}
	if be.Uint32(h[300:]) != xlogLittleEndian {
		return nil, errors.New("the log was written by a big-endian system")
	}
	sectors := headers + (length+sectorSize-1)/sectorSize
	data, err := l.read(position, sectors)
	if err != nil {
		return nil, err
	}
	// The headers hold the words that the cycle stamps replaced.
	const wordsSize = 4 * xlogHeaderSpan / sectorSize
	words := slices.Clone(h[44:][:wordsSize])
	for n := int64(1); n < sectors; n++ {
		sector := data[n*sectorSize:]
		if int64(be.Uint32(sector)) != (position+n)/l.sectors {
			return nil, nil
		}
		if n < headers {
			words = append(words, sector[4:][:wordsSize]...)
		} else {
			words = words[copy(sector[:4], words):]
		}
	}
	return &xlogRecord{l.position(h[24:]), position + sectors, be.Uint32(h[40:]), data[headers*sectorSize:][:length]}, nil
}

// lastRecord returns the record at the head of the log.
func (l xlog) lastRecord() (last *xlogRecord, err error) {
	cycleAt := func(sector int) int64 {
		p, readErr := l.read(int64(sector), 1)
		if err = cmp.Or(err, readErr); be.Uint32(p) == xlogMagic {
			p = p[4:]
		}
		return int64(be.Uint32(p))
	}
	cycle := cycleAt(0)
	head := cycle*l.sectors + int64(sort.Search(int(l.sectors), func(n int) bool { return cycleAt(n) != cycle }))
	for at := head - 1; last == nil && err == nil; at-- {
		if at < max(0, head-2*xlogMaxInFlight) {
			return nil, corrupt("log head")
		}
		last, err = l.readRecord(at)
	}
	return last, err
}

func (x *xfs) replayLog(l xlog) error {
	if l.offset == 0 || l.sectors == 0 {
		return errors.New("the log is on another device")
	}
	last, err := l.lastRecord()
	if err != nil || last.opCount == 1 && len(last.ops) > 9 && last.ops[9]&xlogOpUnmount != 0 {
		return err
	}
	r := xlogReplay{fs: x, open: map[uint32][][]byte{}}
	for at := last.tail; at < last.end; {
		record, err := l.readRecord(at)
		if record == nil {
			if err == nil && last.end-at > xlogMaxInFlight {
				err = corrupt("log record")
			}
			return err
		}
		if err := r.addRecord(record); err != nil {
			return err
		}
		at = record.end
	}
	return nil
}

// xlogReplay assembles the operations in log records into transactions.
type xlogReplay struct {
	fs *xfs
	// open holds the regions of uncommitted transactions, by transaction ID.
	open         map[uint32][][]byte
	pendingBytes int64
}

func (r *xlogReplay) addRecord(record *xlogRecord) error {
	const headerSize = 12
	ops := record.ops
	for range record.opCount {
		if len(ops) < headerSize || be.Uint32(ops[4:]) > uint32(len(ops)-headerSize) {
			return corrupt("log operation")
		}
		end := headerSize + be.Uint32(ops[4:])
		if err := r.addOp(be.Uint32(ops), ops[9], ops[headerSize:end]); err != nil {
			return err
		}
		ops = ops[end:]
	}
	if r.pendingBytes+r.fs.metadata.size()+int64(len(r.fs.logged))*r.fs.inodeSize > maxReplayBytes {
		return errJournalSize
	}
	return nil
}

func (r *xlogReplay) addOp(id uint32, flags byte, data []byte) error {
	const overhead = 48 // of a slice or a map entry, in bytes
	switch regions, started := r.open[id]; {
	case flags&xlogOpStart != 0:
		r.open[id] = nil
		r.pendingBytes += overhead
	case !started: // The transaction began before the tail.
	case flags&xlogOpCommit != 0:
		delete(r.open, id)
		r.pendingBytes -= overhead
		for _, region := range regions {
			r.pendingBytes -= overhead + int64(len(region))
		}
		return r.fs.applyItems(regions[min(1, len(regions)):]) // after the transaction's header
	case flags&xlogOpContinued != 0 && len(regions) > 0:
		regions[len(regions)-1] = append(regions[len(regions)-1], data...)
		r.pendingBytes += int64(len(data))
	case len(data) > 0 || flags&xlogOpContinues != 0:
		r.open[id] = append(regions, slices.Clone(data))
		r.pendingBytes += overhead + int64(len(data))
	}
	return nil
}

// applyItems applies a transaction. The first region of an item has its type and its region count.
func (x *xfs) applyItems(regions [][]byte) (err error) {
	for len(regions) > 0 && err == nil {
		format, count := regions[0], 0
		if len(format) >= 4 {
			count = int(le.Uint16(format[2:]))
		}
		if count == 0 || count > len(regions) {
			return corrupt("log item")
		}
		switch le.Uint16(format) {
		case xlogItemBuffer:
			err = x.applyBuffer(format, slices.Concat(regions[1:count]...))
		case xlogItemInode:
			err = x.applyInode(format, regions[1:count])
		}
		regions = regions[count:]
	}
	return err
}

// applyBuffer applies a struct xfs_buf_log_format. data has a chunk for each set bit in its bitmap.
func (x *xfs) applyBuffer(format, data []byte) error {
	if len(format) < 20 || len(data)%xlogChunkSize != 0 {
		return corrupt("buffer log item")
	}
	first, bitmap := int64(le.Uint64(format[8:]))*(sectorSize/xlogChunkSize), format[20:]
	for bit := 0; bit < 8*len(bitmap) && len(data) > 0; bit++ {
		if bitmap[bit/8]&(1<<(bit%8)) != 0 {
			x.metadata.blocks[first+int64(bit)], data = slices.Clone(data[:xlogChunkSize]), data[xlogChunkSize:]
		}
	}
	return nil
}

// applyInode applies a struct xfs_inode_log_format. The core follows, and then a changed data fork.
func (x *xfs) applyInode(format []byte, regions [][]byte) error {
	if len(format) < 52 || len(regions) == 0 || len(regions[0]) != xfsCoreSize {
		return corrupt("inode log item")
	}
	// The padding before ilf_ino depends on the architecture.
	fields, number := le.Uint32(format[4:]), le.Uint64(format[len(format)-40:])
	fork := x.logged[number].fork
	switch {
	case fields&(xlogInodeData|xlogInodeExtents|xlogInodeRoot) == 0:
	case len(regions) < 2 || int64(len(regions[1])) > x.inodeSize:
		return corrupt("inode log item")
	case fields&xlogInodeRoot != 0 && len(regions[1]) >= xfsBtreeHeaderSize:
		fork = asBtreeRoot(regions[1])
	default:
		fork = regions[1]
	}
	x.logged[number] = xfsInode{le, regions[0], fork}
	return nil
}
