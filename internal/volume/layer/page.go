package layer

import (
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"
)

// These constants define the layout of the pages of a layer's table. Each page is stored as a pair
// of copies. An update overwrites the older copy and uses the next sequence number, so the previous
// state survives until the new one is written. Each sector carries the sequence number and a
// checksum. Disks write sectors atomically, so a power cut cannot tear a sector. A sector that is
// neither blank nor valid has therefore been corrupted.
const (
	tableMagic     = "ARGONTB2"
	sectorSize     = 512
	sectorsPerPage = BlockSize / sectorSize
	pairSize       = 2 * BlockSize
	rowsPerSector  = 50
	rowsPerPage    = sectorsPerPage * rowsPerSector
	// Offsets within a sector, after the stamps.
	offHeld, offSeq, offSectorSum = rowsPerSector * 8, rowsPerSector * 10, sectorSize - 4

	// provisionalBit marks a provisional copy of a table page. Such a copy has not been synced, so
	// it is valid only until the next reboot. Its sequence field holds this bit, then the number of
	// the kernel boot in which the copy is valid, and then the sequence number.
	provisionalBit = 1 << 63
	bootShift      = 40
	maxSequence    = 1<<bootShift - 1
	maxBoot        = provisionalBit>>bootShift - 1

	// allHeld is the mask of all blocks in a region.
	allHeld = math.MaxUint16
)

// Unknown is the stamp of a region whose entry in the layer table was damaged. Such a region may
// have been written in any generation.
const Unknown = math.MaxUint64

// row is the entry for one region in a layer's table. It holds the generation of the region's
// newest write, and a bitmask of the region's blocks that the layer holds.
type row struct {
	stamp uint64
	held  uint16
}

// sequence holds the sequence number of a sector in a table page, and the number of the kernel boot
// in which that sector is valid. Boot 0 means that the sector is valid in any boot.
type sequence struct {
	number uint64
	boot   uint64
}

func (s sequence) marshal() uint64 {
	if s.boot == 0 {
		return s.number
	}
	return provisionalBit | s.boot<<bootShift | s.number
}

func parseSequence(n uint64) sequence {
	if n&provisionalBit == 0 {
		return sequence{number: n}
	}
	return sequence{n & maxSequence, n &^ provisionalBit >> bootShift}
}

// pairState is the result of parsing the two on-disk copies of a table page.
type pairState struct {
	seq         uint64
	provisional bool // some sectors are valid only in this boot
	unequal     bool // the copies differ
	damaged     int  // number of damaged sectors
}

// parsePair decodes the two on-disk copies of a table page into rows. It ignores a copy whose
// sequence number is greater than the upTo argument. It also ignores a provisional (unsynced) copy
// unless that copy was written in the given kernel boot. Passing 0 as the boot number excludes all
// provisional copies. Damaged rows get the stamp Unknown.
func parsePair(pair []byte, page int, upTo, boot uint64, rows []row) (state pairState) {
	for s := range sectorsPerPage {
		into := rows[s*rowsPerSector : (s+1)*rowsPerSector]
		clear(into)
		var newest sequence
		bad := false
		for copyOf := range 2 {
			b := pair[copyOf*BlockSize+s*sectorSize:][:sectorSize]
			n := parseSequence(binary.LittleEndian.Uint64(b[offSeq:]))
			switch {
			case blank(b):
			case binary.LittleEndian.Uint32(b[offSectorSum:]) != sectorSum(b, page, s):
				bad = true
			case n.boot != 0 && n.boot != boot: // the sector was provisional in an earlier boot, so it is no longer reliable
			case n.number > newest.number && n.number <= upTo:
				newest = n
				parseRows(b, into)
			}
		}
		if bad {
			state.damaged++
			for i := range into {
				into[i] = row{stamp: Unknown, held: allHeld}
			}
		}
		state.seq = max(state.seq, newest.number)
		state.provisional = state.provisional || newest.boot != 0
	}
	return state
}

func blank(b []byte) bool { return !slices.ContainsFunc(b, func(x byte) bool { return x != 0 }) }

func parseRows(b []byte, rows []row) {
	for i := range rows {
		rows[i].stamp = binary.LittleEndian.Uint64(b[8*i:])
		rows[i].held = binary.LittleEndian.Uint16(b[offHeld+2*i:])
	}
}

func sectorSum(b []byte, page, sector int) uint32 {
	place := binary.LittleEndian.AppendUint64([]byte(tableMagic), uint64(page*sectorsPerPage+sector))
	return crc32.Update(crc32.Checksum(place, castagnoli), castagnoli, b[:offSectorSum])
}

func marshalPage(b []byte, page int, seq sequence, rows []row) {
	for s := range sectorsPerPage {
		sector := b[s*sectorSize : (s+1)*sectorSize]
		for i, r := range rows[s*rowsPerSector : (s+1)*rowsPerSector] {
			binary.LittleEndian.PutUint64(sector[8*i:], r.stamp)
			binary.LittleEndian.PutUint16(sector[offHeld+2*i:], r.held)
		}
		binary.LittleEndian.PutUint64(sector[offSeq:], seq.marshal())
		binary.LittleEndian.PutUint32(sector[offSectorSum:], sectorSum(sector, page, s))
	}
}

// hashRows is a variant of FNV-1a that returns 0 for empty rows.
func hashRows(rows []row) (hash uint64) {
	const prime = 1099511628211
	for _, r := range rows {
		hash = ((hash^r.stamp)*prime ^ uint64(r.held)) * prime
	}
	return hash
}
