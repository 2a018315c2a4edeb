package image

import (
	"encoding/binary"
	"math/bits"
)

// declaredSize returns a raw disk's size in bytes according to its partition table or superblock,
// and the name of that structure. head is the start of the disk. The size is 0 if head contains no
// structure that declares a size.
func declaredSize(head []byte) (size uint64, what string) {
	if end := partitionsEnd(head); end > 0 {
		return end, "partition table"
	}
	head = append(head[:len(head):len(head)], make([]byte, peekSize-len(head))...)
	le, be := binary.LittleEndian, binary.BigEndian
	has := func(at int, magic string) bool { return signature{"", at, magic}.matches(head) }
	switch {
	case iso9660.matches(head) && head[0x8000] == 1: // the primary volume descriptor
		return saturatingMul(uint64(le.Uint32(head[0x8000+80:])), uint64(le.Uint16(head[0x8000+128:]))), "ISO 9660 volume"
	case has(4096, "EFI PART"):
		return saturatingMul(le.Uint64(head[4096+32:])+1, 4096), "partition table"
	case has(0, "XFSB"):
		return saturatingMul(be.Uint64(head[8:]), uint64(be.Uint32(head[4:]))), "XFS superblock"
	case has(0x10040, "_BHRfS_M"):
		return le.Uint64(head[0x10000+0xc9+8:]), "btrfs superblock" // dev_item.total_bytes
	case has(0, "hsqs"):
		return le.Uint64(head[40:]), "squashfs superblock"
	case has(512+24, "LVM2 001") && le.Uint32(head[512+20:]) == 32:
		return le.Uint64(head[512+32+32:]), "LVM label"
	case has(3, "NTFS    "):
		return saturatingMul(le.Uint64(head[40:]), uint64(le.Uint16(head[11:]))), "NTFS boot sector"
	case has(54, "FAT1"), has(82, "FAT32"):
		sectors := max(uint64(le.Uint16(head[19:])), uint64(le.Uint32(head[32:])))
		return sectors * uint64(le.Uint16(head[11:])), "FAT boot sector"
	case has(1024+56, "\x53\xef"):
		return extSize(head[1024:]), "ext superblock"
	}
	return 0, ""
}

// extSize returns the size of an ext2, ext3 or ext4 file system.
func extSize(super []byte) uint64 {
	const incompat64Bit, maxLogBlockSize = 0x80, 6
	le := binary.LittleEndian
	blocks, logBlockSize := uint64(le.Uint32(super[4:])), le.Uint32(super[24:])
	if logBlockSize > maxLogBlockSize {
		return 0 // the two-byte magic number matched by chance
	}
	if le.Uint32(super[0x60:])&incompat64Bit != 0 {
		blocks |= uint64(le.Uint32(super[0x150:])) << 32
	}
	return saturatingMul(blocks, 1024<<logBlockSize)
}

// saturatingMul returns a*b, or MaxSize+1 if the product exceeds MaxSize.
func saturatingMul(a, b uint64) uint64 {
	if hi, lo := bits.Mul64(a, b); hi == 0 && lo <= MaxSize {
		return lo
	}
	return MaxSize + 1
}
