package fsreader

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// This file reads ext2, ext3 and ext4. See https://docs.kernel.org/filesystems/ext4/.

const (
	extSuperOffset = 1024
	extRootInode   = 2

	extCompatSparseSuper2 = 0x200
	extROSparseSuper      = 0x1
	extIncompatRecover    = 0x4
	extIncompatMetaBG     = 0x10
	extIncompat64Bit      = 0x80
	// extIncompatKnown also has filetype, extents, mmp, flex_bg, ea_inode, csum_seed, largedir,
	// inline_data, encrypt and casefold.
	extIncompatKnown = 0x3e7d6

	extFlagEncrypted = 0x800
	extFlagExtents   = 0x80000
	extFlagInline    = 0x10000000

	extExtentMagic  = 0xf30a
	extMaxDepth     = 5
	extMaxWritten   = 1 << 15 // A larger ee_len marks an unwritten extent.
	extDirectBlocks = 12
	extOldInodeSize = 128
)

// ext holds the fields of a superblock.
type ext struct {
	dev                                        io.ReaderAt
	blockSize, inodeSize, descSize             int64
	firstBlock, blocksPerGroup, inodesPerGroup int64
	compat, incompat, roCompat                 int64
	journalInode, firstMetaGroup               int64
	backupGroups                               []int64
}

func openExt(dev io.ReaderAt) (fs FS, err error) {
	e, err := readExtSuper(dev)
	if err != nil {
		return fs, err
	}
	if e.incompat&extIncompatRecover != 0 {
		replayed := &overlay{dev, e.blockSize, map[int64][]byte{}}
		fs.ReplayErr = e.replayJournal(replayed)
		if e, err = readExtSuper(replayed); err != nil {
			return fs, err
		}
	}
	fs.Root, err = e.stat(extRootInode)
	return fs, err
}

func readExtSuper(dev io.ReaderAt) (*ext, error) {
	s, err := read(dev, extSuperOffset, 1024)
	if err != nil {
		return nil, err
	}
	field := func(off int) int64 { return int64(le.Uint32(s[off:])) }
	e := &ext{
		dev: dev, blockSize: 1024 << field(0x18), inodeSize: max(extOldInodeSize, int64(le.Uint16(s[0x58:]))), descSize: 32,
		firstBlock: field(0x14), blocksPerGroup: field(0x20), inodesPerGroup: field(0x28),
		compat: field(0x5c), incompat: field(0x60), roCompat: field(0x64),
		journalInode: field(0xe0), firstMetaGroup: field(0x104), backupGroups: []int64{field(0x24c), field(0x250)},
	}
	if e.incompat&extIncompat64Bit != 0 {
		e.descSize = max(64, int64(le.Uint16(s[0xfe:])))
	}
	if unknown := e.incompat &^ extIncompatKnown; unknown != 0 {
		return nil, fmt.Errorf("unsupported ext4 features %#x", unknown)
	}
	if e.blockSize > 64<<10 || e.descSize > e.blockSize/2 || e.inodeSize%extOldInodeSize != 0 || e.inodesPerGroup == 0 {
		return nil, corrupt("superblock")
	}
	return e, nil
}

// descriptorOffset returns the position of a block group's descriptor.
func (e *ext) descriptorOffset(group int64) int64 {
	perBlock := e.blockSize / e.descSize
	metaGroup := group / perBlock
	block := extSuperOffset/e.blockSize + 1 + metaGroup
	if e.incompat&extIncompatMetaBG != 0 && metaGroup >= max(1, e.firstMetaGroup) {
		first := metaGroup * perBlock
		block = e.firstBlock + first*e.blocksPerGroup
		// The group's number is even, so sparse_super puts no backup superblock there.
		if e.roCompat&extROSparseSuper == 0 || e.compat&extCompatSparseSuper2 != 0 && slices.Contains(e.backupGroups, first) {
			block++
		}
	}
	return block*e.blockSize + group%perBlock*e.descSize
}

// extInode is a struct ext4_inode.
type extInode []byte

func (i extInode) has(flag uint32) bool { return le.Uint32(i[0x20:])&flag != 0 }
func (i extInode) blockMap() []byte     { return i[0x28:0x64] }

// extraSize returns i_extra_isize.
func (i extInode) extraSize() int {
	if len(i) == extOldInodeSize {
		return 0
	}
	return int(le.Uint16(i[0x80:]))
}

func (i extInode) modTime() time.Time {
	var extra int64 // nanoseconds, and two more bits of the seconds
	if i.extraSize() >= 12 {
		extra = int64(le.Uint32(i[0x88:]))
	}
	return time.Unix(int64(int32(le.Uint32(i[0x10:])))+extra&3<<32, extra>>2)
}

// inlineData returns i_block, followed by the value of the extended attribute system.data.
func (i extInode) inlineData() ([]byte, error) {
	const headerSize, systemIndex = 16, 7
	attrs := i[min(len(i), extOldInodeSize+i.extraSize()+4):]
	for a := attrs; len(a) >= headerSize+4 && le.Uint32(a) != 0; a = a[min(len(a), (headerSize+int(a[0])+3)&^3):] {
		if a[0] == 4 && a[1] == systemIndex && string(a[headerSize:][:4]) == "data" {
			if off, size := int64(le.Uint16(a[2:])), int64(le.Uint32(a[8:])); off+size <= int64(len(attrs)) {
				return slices.Concat(i.blockMap(), attrs[off:off+size]), nil
			}
		}
	}
	return nil, corrupt("inline data")
}

func (e *ext) readInode(number int64) (extInode, error) {
	desc, err := read(e.dev, e.descriptorOffset((number-1)/e.inodesPerGroup), e.descSize)
	if err != nil {
		return nil, err
	}
	table := int64(le.Uint32(desc[0x8:]))
	if e.descSize >= 64 {
		table |= int64(le.Uint32(desc[0x28:])) << 32
	}
	return read(e.dev, table*e.blockSize+(number-1)%e.inodesPerGroup*e.inodeSize, e.inodeSize)
}

func (e *ext) stat(number uint64) (*File, error) {
	i, err := e.readInode(int64(number))
	if err != nil {
		return nil, err
	}
	f := &File{
		Inode: number, Mode: le.Uint16(i), Links: uint32(le.Uint16(i[0x1a:])), ModTime: i.modTime(),
		UID:  uint32(le.Uint16(i[0x78:]))<<16 | uint32(le.Uint16(i[0x2:])),
		GID:  uint32(le.Uint16(i[0x7a:]))<<16 | uint32(le.Uint16(i[0x18:])),
		Size: int64(le.Uint32(i[0x6c:]))<<32 | int64(le.Uint32(i[0x4:])),
	}
	if f.Size < 0 || f.Links == 0 {
		return nil, corrupt("inode")
	}
	f.Copy = func(w io.Writer) error { return e.copy(w, f, i) }
	f.ReadDir = func() ([]Entry, error) { return e.readDir(f, i) }
	return f, nil
}

func (e *ext) copy(w io.Writer, f *File, i extInode) error {
	switch {
	case i.has(extFlagEncrypted):
		return errors.New("the file is encrypted with fscrypt")
	case i.has(extFlagInline):
		data, err := i.inlineData()
		if err != nil {
			return err
		}
		return copyInline(w, data, f.Size)
	case f.Type() == unix.S_IFLNK && f.Size < int64(len(i.blockMap())):
		return copyInline(w, i.blockMap(), f.Size)
	}
	m, err := e.mapInode(i)
	if err != nil {
		return err
	}
	return m.copy(w, e.dev, f.Size)
}

func (e *ext) mapInode(i extInode) (*extentMap, error) {
	m, root := &extentMap{}, i.blockMap()
	if i.has(extFlagExtents) {
		return m, e.mapExtents(m, root, extMaxDepth)
	}
	err := e.mapBlocks(m, root[:4*extDirectBlocks], 0, e.blockSize)
	off, span := extDirectBlocks*e.blockSize, e.blockSize
	for indirect := root[4*extDirectBlocks:]; len(indirect) > 0 && err == nil; indirect = indirect[4:] {
		span *= e.blockSize / 4
		err = e.mapBlocks(m, indirect[:4], off, span)
		off += span
	}
	return m, err
}

// mapBlocks adds an array of block pointers that starts at off. Each pointer covers span bytes.
func (e *ext) mapBlocks(m *extentMap, pointers []byte, off, span int64) (err error) {
	for ; len(pointers) > 0 && err == nil; pointers, off = pointers[4:], off+span {
		switch at := int64(le.Uint32(pointers)) * e.blockSize; {
		case at == 0:
		case span == e.blockSize:
			err = m.add(extent{off, at, span})
		default:
			var child []byte
			if child, err = m.readNode(e.dev, at, e.blockSize); err == nil {
				err = e.mapBlocks(m, child, off, span/(e.blockSize/4))
			}
		}
	}
	return err
}

// mapExtents adds the extents below a node of an extent tree.
func (e *ext) mapExtents(m *extentMap, node []byte, maxDepth int) (err error) {
	const size = 12 // of the header and of each entry
	count, depth := int(le.Uint16(node[2:])), int(le.Uint16(node[6:]))
	if le.Uint16(node) != extExtentMagic || depth > maxDepth || size+count*size > len(node) {
		return corrupt("extent tree")
	}
	for r := node[size:][:count*size]; len(r) > 0 && err == nil; r = r[size:] {
		if depth > 0 {
			block := int64(le.Uint16(r[8:]))<<32 | int64(le.Uint32(r[4:]))
			if node, err = m.readNode(e.dev, block*e.blockSize, e.blockSize); err == nil {
				err = e.mapExtents(m, node, depth-1)
			}
		} else if blocks := int64(le.Uint16(r[4:])); blocks <= extMaxWritten {
			block := int64(le.Uint16(r[6:]))<<32 | int64(le.Uint32(r[8:]))
			err = m.add(extent{int64(le.Uint32(r)) * e.blockSize, block * e.blockSize, blocks * e.blockSize})
		}
	}
	return err
}

// readDir scans a directory linearly. The nodes of a hash tree look like deleted entries.
func (e *ext) readDir(f *File, i extInode) ([]Entry, error) {
	const headerSize = 8
	data, err := f.content(maxDirBytes)
	if err != nil {
		return nil, err
	}
	if i.has(extFlagInline) {
		data = data[min(4, len(data)):] // the parent's inode number
	}
	d := directory{stat: e.stat}
	for len(data) >= headerSize && err == nil {
		inode, length, nameEnd := le.Uint32(data), int(le.Uint16(data[4:])), headerSize+int(data[6])
		if length == 0 || length == math.MaxUint16 { // a hole, or a whole block of 64 KiB
			length = int(e.blockSize)
		}
		if length < nameEnd || length > len(data) {
			return nil, corrupt("directory entry")
		}
		if inode != 0 {
			err = d.add(data[headerSize:nameEnd], uint64(inode))
		}
		data = data[length:]
	}
	return d.entries, err
}
