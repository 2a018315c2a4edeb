package bootdisk

import "encoding/binary"

// This file builds the boot sector, which loads Linux from the following sectors as specified in
// https://docs.kernel.org/arch/x86/boot.html. Tables in the sector locate all data, so the loader
// needs no file system support.

const (
	sectorSize = 512
	// chunkSize is the number of bytes that the loader reads at once and then moves above the first
	// MiB.
	chunkSize = 64 * sectorSize
	// setupAt is the load address of the kernel's real-mode setup code. The memory area at that
	// address is setupSize bytes long. The area holds the code, the heap, the stack and the command
	// line, in that order. The stack ends at stackTop.
	setupAt   = 0x10000
	setupSize = 120 * sectorSize
	stackTop  = 0xe000
	// kernelAt is the load address of the protected-mode kernel.
	kernelAt = 0x100000
)

// Offsets of the tables in the boot sector. The last two are the standard MBR locations.
const (
	segmentsAt  = 0x90
	packetAt    = 0xc0
	partsAt     = 0xd0
	partitionAt = 0x1be
	signatureAt = 0x1fe
)

// bootCode runs at 0x7c00 in real mode, with the boot drive in dl.
var bootCode = [...]byte{
	0xfa,       // cli
	0x31, 0xc0, // xor ax, ax
	0x8e, 0xd8, // mov ds, ax
	0x8e, 0xc0, // mov es, ax
	0x8e, 0xd0, // mov ss, ax
	0xbc, 0x00, 0x7c, // mov sp, 0x7c00
	0xfb,             // sti
	0xfc,             // cld
	0xe8, 0x5a, 0x00, // call 0x7c6b ; read the setup code
	0xc7, 0x06, 0xc2, 0x7c, 0x40, 0x00, // mov word [0x7cc2], 64 ; read 64-sector chunks from now on
	0xc7, 0x06, 0xc6, 0x7c, 0x00, 0x20, // mov word [0x7cc6], 0x2000  ; to 0x20000
	0xbf, 0xd0, 0x7c, // mov di, 0x7cd0 ; the first region
	// 0x7c20: write the chunk's destination into its segment descriptor
	0x66, 0x8b, 0x05, // mov eax, [di]
	0xa3, 0xaa, 0x7c, // mov [0x7caa], ax
	0x66, 0xc1, 0xc8, 0x10, // ror eax, 16
	0xa2, 0xac, 0x7c, // mov [0x7cac], al
	0x88, 0x26, 0xaf, 0x7c, // mov [0x7caf], ah
	0xe8, 0x37, 0x00, // call 0x7c6b
	0xbe, 0x90, 0x7c, // mov si, 0x7c90 ; the descriptor table
	0xb9, 0x00, 0x40, // mov cx, 0x4000            ; words
	0xb4, 0x87, // mov ah, 0x87
	0xcd, 0x15, // int 0x15 ; copy to extended memory
	0x72, 0x3e, // jc 0x7c7e
	0x66, 0x81, 0x05, 0x00, 0x80, 0x00, 0x00, // add dword [di], 0x8000
	0xff, 0x4d, 0x04, // dec word [di+4] ; chunks left
	0x75, 0xd4, // jnz 0x7c20
	0x83, 0xc7, 0x08, // add di, 8 ; the next region
	0x83, 0x7d, 0x04, 0x00, // cmp word [di+4], 0
	0x75, 0xcb, // jne 0x7c20
	0xfa,             // cli
	0xb8, 0x00, 0x10, // mov ax, 0x1000
	0x8e, 0xd8, // mov ds, ax
	0x8e, 0xc0, // mov es, ax
	0x8e, 0xe0, // mov fs, ax
	0x8e, 0xe8, // mov gs, ax
	0x8e, 0xd0, // mov ss, ax
	0xbc, 0x00, 0xe0, // mov sp, 0xe000
	0xea, 0x00, 0x00, 0x20, 0x10, // jmp 0x1020:0 ; the kernel's setup code
	// 0x7c6b: read the next sectors
	0xbe, 0xc0, 0x7c, // mov si, 0x7cc0 ; the disk address packet
	0xb4, 0x42, // mov ah, 0x42
	0xcd, 0x13, // int 0x13
	0x72, 0x0a, // jc 0x7c7e
	0x66, 0x0f, 0xb7, 0x44, 0x02, // movzx eax, word [si+2]
	0x66, 0x01, 0x44, 0x08, // add [si+8], eax
	0xc3, // ret
	// 0x7c7e: halt on a read error
	0xf4,       // hlt
	0xeb, 0xfd, // jmp 0x7c7e
}

// loadRegion is a contiguous range of memory that is loaded from disk.
type loadRegion struct {
	to, size uint32 // bytes
}

func (p loadRegion) chunks() uint32 { return (p.size + chunkSize - 1) / chunkSize }

// bootSector returns the first sector of a disk. The setup code and then the given regions must
// follow it on the disk, each region padded to whole chunks. The partition's start and size are in
// sectors.
func bootSector(parts []loadRegion, partition, sectors uint32) []byte {
	s := make([]byte, sectorSize)
	copy(s, bootCode[:])
	le := binary.LittleEndian
	// Define the descriptors of two writable 64 KiB segments for the BIOS memory copy. The source
	// segment is at 0x20000, and the boot code sets the base of the destination segment. The BIOS
	// fills in the other descriptors.
	copy(s[segmentsAt+0x10:], []byte{0xff, 0xff, 0, 0, 2, 0x93, 0, 0})
	copy(s[segmentsAt+0x18:], []byte{0xff, 0xff, 0, 0, 0, 0x93, 0, 0})
	packet := s[packetAt:]
	packet[0] = 16
	le.PutUint16(packet[2:], setupSize/sectorSize)
	le.PutUint16(packet[6:], setupAt>>4)
	le.PutUint32(packet[8:], 1)
	for i, p := range parts {
		le.PutUint32(s[partsAt+8*i:], p.to)
		le.PutUint16(s[partsAt+8*i+4:], uint16(p.chunks()))
	}
	entry := s[partitionAt:]
	entry[0], entry[4] = 0x80, 0x83 // bootable, type Linux
	le.PutUint32(entry[8:], partition)
	le.PutUint32(entry[12:], sectors)
	s[signatureAt], s[signatureAt+1] = 0x55, 0xaa
	return s
}
