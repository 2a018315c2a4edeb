package fsreader

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// This file reads XFS version 5. See "XFS Algorithms & Data Structures", chapters "On-disk Inode",
// "Data Extents", "Directories" and "Symbolic Links".

const (
	// xfsIncompatKnown has ftype, sparse inodes, meta_uuid, bigtime, nrext64, exchange, parent pointers
	// and metadir.
	xfsIncompatKnown = 0x1ef

	xfsInodeMagic    = 0x494e
	xfsFormatLocal   = 1
	xfsFormatExtents = 2
	xfsFormatBtree   = 3
	xfsFlagRealtime  = 0x1
	xfsFlag2BigTime  = 0x8
	xfsFlag2NRExt64  = 0x10
	xfsMaxLevel      = 16

	xfsCoreSize          = 176
	xfsRecordSize        = 16
	xfsBtreeHeaderSize   = 72
	xfsDirHeaderSize     = 64
	xfsSymlinkHeaderSize = 56
)

// xfs holds the fields of a superblock, and the changes from the log.
type xfs struct {
	dev                                io.ReaderAt
	blockSize, inodeSize, dirBlockSize int64
	groupBlocks                        uint64
	groupBits                          uint8

	// metadata is dev with the logged buffers. File data and inodes are never read from it, so the
	// buffer of a block that was freed and reused need not be canceled.
	metadata *overlay
	logged   map[uint64]xfsInode
}

func openXFS(dev io.ReaderAt, super []byte) (fs FS, err error) {
	blockBits, inodeBits, dirBits := int(super[120]), int(super[122]), int(super[192])
	if inodeBits < 9 || inodeBits > min(11, blockBits) || blockBits+dirBits > 16 {
		return fs, corrupt("superblock")
	}
	if unknown := be.Uint32(super[216:]) &^ xfsIncompatKnown; unknown != 0 {
		return fs, fmt.Errorf("unsupported XFS features %#x", unknown)
	}
	x := &xfs{
		dev: dev, blockSize: 1 << blockBits, inodeSize: 1 << inodeBits, dirBlockSize: 1 << (blockBits + dirBits),
		groupBlocks: uint64(be.Uint32(super[84:])), groupBits: super[124],
		metadata: &overlay{dev, xlogChunkSize, map[int64][]byte{}}, logged: map[uint64]xfsInode{},
	}
	logStart, logBlocks, root := be.Uint64(super[48:]), int64(be.Uint32(super[96:])), be.Uint64(super[56:])
	fs.ReplayErr = x.replayLog(xlog{dev, x.offset(logStart), logBlocks * x.blockSize / sectorSize})
	fs.Root, err = x.stat(root)
	return fs, err
}

// offset converts a block number, whose high bits select an allocation group, to a byte offset.
func (x *xfs) offset(block uint64) int64 {
	return int64(block>>x.groupBits*x.groupBlocks+block&(1<<x.groupBits-1)) * x.blockSize
}

// xfsInode is an inode core and its data fork. A core from the log is little-endian.
type xfsInode struct {
	binary.ByteOrder
	core, fork []byte
}

func (i xfsInode) format() byte              { return i.core[5] }
func (i xfsInode) hasFlag2(flag uint64) bool { return i.Uint64(i.core[120:])&flag != 0 }

func (i xfsInode) extentCount() uint64 {
	if i.hasFlag2(xfsFlag2NRExt64) {
		return i.Uint64(i.core[24:])
	}
	return uint64(i.Uint32(i.core[76:]))
}

func (i xfsInode) modTime() time.Time {
	if ns := i.Uint64(i.core[40:]); i.hasFlag2(xfsFlag2BigTime) {
		return time.Unix(int64(ns/1e9)+math.MinInt32, int64(ns%1e9))
	}
	return time.Unix(int64(int32(i.Uint32(i.core[40:]))), int64(i.Uint32(i.core[44:])))
}

func (x *xfs) readInode(number uint64) (xfsInode, error) {
	perBlock := uint64(x.blockSize / x.inodeSize)
	raw, err := read(x.dev, x.offset(number/perBlock)+int64(number%perBlock)*x.inodeSize, x.inodeSize)
	i, ok := x.logged[number]
	if !ok {
		i = xfsInode{ByteOrder: be, core: raw[:xfsCoreSize]}
	}
	if i.fork == nil {
		i.fork = raw[xfsCoreSize:]
		if attrOffset := 8 * int(raw[82]); attrOffset != 0 {
			i.fork = i.fork[:min(attrOffset, len(i.fork))]
		}
	}
	return i, err
}

func (x *xfs) stat(number uint64) (*File, error) {
	i, err := x.readInode(number)
	if err != nil {
		return nil, err
	}
	f := &File{
		Inode: number, Mode: i.Uint16(i.core[2:]), UID: i.Uint32(i.core[8:]), GID: i.Uint32(i.core[12:]),
		Links: i.Uint32(i.core[16:]), Size: int64(i.Uint64(i.core[56:])), ModTime: i.modTime(),
	}
	if i.Uint16(i.core) != xfsInodeMagic || f.Mode == 0 || f.Size < 0 {
		return nil, corrupt("inode")
	}
	f.Copy = func(w io.Writer) error { return x.copy(w, f, i) }
	f.ReadDir = func() ([]Entry, error) { return x.readDir(f, i) }
	return f, nil
}

func (x *xfs) copy(w io.Writer, f *File, i xfsInode) (err error) {
	m := &extentMap{}
	switch {
	case i.Uint16(i.core[90:])&xfsFlagRealtime != 0:
		return errors.New("the file is on an XFS realtime device")
	case i.format() == xfsFormatLocal:
		return copyInline(w, i.fork, f.Size)
	case i.format() == xfsFormatExtents:
		err = x.mapExtents(m, i.fork, i.extentCount())
	case i.format() == xfsFormatBtree:
		err = x.mapBtree(m, i.fork, xfsMaxLevel)
	default:
		return corrupt("inode format")
	}
	switch {
	case err != nil:
		return err
	case f.Type() == unix.S_IFREG:
		return m.copy(w, x.dev, f.Size)
	case f.Type() == unix.S_IFLNK:
		for n, e := range m.extents { // Each extent starts with a header.
			m.extents[n] = extent{
				e.off - int64(n)*xfsSymlinkHeaderSize, e.deviceOff + xfsSymlinkHeaderSize, e.length - xfsSymlinkHeaderSize,
			}
		}
	}
	return m.copy(w, x.metadata, f.Size)
}

func (x *xfs) mapExtents(m *extentMap, records []byte, count uint64) (err error) {
	if count > uint64(len(records)/xfsRecordSize) {
		return corrupt("extent count")
	}
	for r := records[:count*xfsRecordSize]; len(r) > 0 && err == nil; r = r[xfsRecordSize:] {
		// A record has an "unwritten" bit, an offset of 54 bits, a block of 52 and a length of 21.
		if high, low := be.Uint64(r), be.Uint64(r[8:]); high>>63 == 0 {
			err = m.add(extent{int64(high>>9) * x.blockSize, x.offset(high&0x1ff<<43 | low>>21), int64(low&0x1fffff) * x.blockSize})
		}
	}
	return err
}

// asBtreeRoot converts a B+tree block to the layout that a root has in an inode.
func asBtreeRoot(block []byte) []byte { return slices.Concat(block[4:8], block[xfsBtreeHeaderSize:]) }

// mapBtree adds the extents below a node, which has the layout of a root.
func (x *xfs) mapBtree(m *extentMap, node []byte, maxLevel uint16) error {
	if len(node) < 4 {
		return corrupt("extent tree")
	}
	level, count, body := be.Uint16(node), int(be.Uint16(node[2:])), node[4:]
	capacity := len(body) / xfsRecordSize
	if level > maxLevel || count > capacity {
		return corrupt("extent tree")
	}
	if level == 0 {
		return x.mapExtents(m, body, uint64(count))
	}
	for pointer := range slices.Chunk(body[8*capacity:][:8*count], 8) {
		child, err := m.readNode(x.metadata, x.offset(be.Uint64(pointer)), x.blockSize)
		if err != nil || string(child[:4]) != "BMA3" {
			return cmp.Or(err, corrupt("extent tree"))
		}
		if err := x.mapBtree(m, asBtreeRoot(child), level-1); err != nil {
			return err
		}
	}
	return nil
}

// readDir scans a directory's data blocks. The size of a directory excludes its hash index.
func (x *xfs) readDir(f *File, i xfsInode) ([]Entry, error) {
	d := &directory{stat: x.stat}
	data, err := f.content(maxDirBytes)
	if err == nil && i.format() == xfsFormatLocal {
		err = parseXFSShortDir(d, data)
		return d.entries, err
	}
	for ; int64(len(data)) >= x.dirBlockSize && err == nil; data = data[x.dirBlockSize:] {
		err = parseXFSDirBlock(d, data[:x.dirBlockSize])
	}
	return d.entries, err
}

func parseXFSShortDir(d *directory, data []byte) (err error) {
	if len(data) < 2 {
		return corrupt("directory")
	}
	inodeSize := 4
	if data[1] != 0 {
		inodeSize = 8
	}
	// An entry has the name's length, a 2-byte offset, the name, the file type and the inode number.
	for data = data[min(len(data), 2+inodeSize):]; len(data) > 0 && err == nil; {
		nameEnd := 3 + int(data[0])
		end := nameEnd + 1 + inodeSize
		if end > len(data) {
			return corrupt("directory entry")
		}
		err = d.add(data[3:nameEnd], bigEndian(data[nameEnd+1:end]))
		data = data[end:]
	}
	return err
}

func parseXFSDirBlock(d *directory, block []byte) (err error) {
	var end int64
	switch string(block[:4]) {
	case "\x00\x00\x00\x00": // a hole
		return nil
	case "XDD3":
		end = int64(len(block))
	case "XDB3": // The only block of a directory ends with the hash index.
		end = int64(len(block)) - 8 - 8*int64(be.Uint32(block[len(block)-8:]))
	}
	if end < xfsDirHeaderSize {
		return corrupt("directory block")
	}
	// An entry has the inode number, the name's length, the name, the file type and a 2-byte tag.
	for data := block[xfsDirHeaderSize:end]; len(data) > 8 && err == nil; {
		free, nameEnd := be.Uint16(data) == math.MaxUint16, 9+int(data[8])
		length := (nameEnd + 3 + 7) &^ 7
		if free {
			length = int(be.Uint16(data[2:]))
		}
		if length == 0 || length > len(data) {
			return corrupt("directory entry")
		}
		if !free {
			err = d.add(data[9:nameEnd], be.Uint64(data))
		}
		data = data[length:]
	}
	return err
}
