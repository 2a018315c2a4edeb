package layer

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
)

// layerFiles holds the open files of one layer.
type layerFiles struct {
	data  *checkedFile
	table *table
	// dirty is set if the layer was written while it was the newest layer and has not been synced
	// since.
	dirty atomic.Bool
	// shared and copied record whether blocks from other layers have been reflinked or copied into
	// this one.
	shared, copied atomic.Bool
}

func (s *layerFiles) close() error { return errors.Join(s.data.Close(), s.table.file.Close()) }

// chain holds a replica's layers and the location of each block. Only the elements of the "stamps"
// and "where" slices are mutable; any other change creates a new chain.
//
// Adjacent layers with no snapshot between them form a group. No reader needs to tell the layers of
// a group apart, so compaction merges them. If a layer of the newest group already holds a block, a
// write to that block goes to that layer. Any other block is first copied to the lowest layer of
// the newest group, which is called a copy-up.
type chain struct {
	entries []Entry       // oldest first
	layers  []*layerFiles // parallel to entries
	slots   []uint8       // parallel to entries; the values stored in where
	base    *lazyBase     // the content below all layers

	// stamps holds, for each region, the newest stamp across all layers. A stamp is the generation
	// in which the region was last written. At 8 bytes per region, stamps takes 8 MiB per TiB.
	stamps []atomic.Uint64
	// The "where" slice is the block map, which records for each block the newest layer that has
	// the block. Layers are identified by one-byte numbers called slots, so the map takes 16 MiB
	// per TiB. The map is nil while the replica has one layer and no base. If there is no base,
	// slot 0 is the oldest layer. If there is a base, slot 0 means that no layer has the block.
	where []atomic.Uint64

	bySlot   [MaxLayers + 1]*layerFiles
	writable [MaxLayers + 1]bool
	target   int // index of the layer that blocks are copied to
}

// newChain builds a chain and computes its derived fields.
func newChain(entries []Entry, layers []*layerFiles, slots []uint8, low *lazyBase, stamps, where []atomic.Uint64) *chain {
	c := &chain{entries: entries, layers: layers, slots: slots, base: low, stamps: stamps, where: where}
	c.target = c.group(len(layers) - 1)
	for i, s := range slots {
		c.bySlot[s] = layers[i]
		c.writable[s] = i >= c.target
	}
	if !c.based() {
		c.bySlot[0], c.writable[0] = layers[0], c.target == 0
	}
	return c
}

// group returns the index of the lowest layer in layer i's group. A group is a run of layers with
// no snapshot between them.
func (c *chain) group(i int) int {
	for i > 0 && c.entries[i-1].Snapshot == 0 {
		i--
	}
	return i
}

func (c *chain) based() bool { return c.base.ref != BaseRef{} }

func (c *chain) top() *layerFiles { return c.layers[len(c.layers)-1] }

// snapshot returns the index of a snapshot's newest layer, or -1.
func (c *chain) snapshot(id uint32) int {
	if id == 0 {
		return -1
	}
	return slices.IndexFunc(c.entries, func(e Entry) bool { return e.Snapshot == id })
}

// holdsAll reports whether layer i is the oldest layer of a replica without a base. Such a layer
// has nothing to fall back to, so it provides the content of every block.
func (c *chain) holdsAll(i int) bool { return i == 0 && !c.based() }

// freeSlot returns a slot that no layer uses. A slot is the one-byte identifier of a layer in the
// block map.
func (c *chain) freeSlot() (uint8, error) {
	for s := 1; s <= MaxLayers; s++ {
		if !slices.Contains(c.slots, uint8(s)) {
			return uint8(s), nil
		}
	}
	return 0, fmt.Errorf("snapshot layer limit reached (%d layers)", len(c.slots))
}

func (c *chain) slot(block int64) uint8 {
	return uint8(c.where[block/8].Load() >> (block % 8 * 8))
}

// move records in the block map that a block has moved from one layer to another. The layers are
// given by their one-byte identifiers (slots). move does nothing unless the map currently locates
// the block in the source layer.
func (c *chain) move(block int64, from, to uint8) {
	word, shift := &c.where[block/8], block%8*8
	for {
		old := word.Load()
		if uint8(old>>shift) != from {
			return
		}
		if word.CompareAndSwap(old, old&^(0xff<<shift)|uint64(to)<<shift) {
			return
		}
	}
}

// set records in the block map which layer holds a block, regardless of the block's current entry.
func (c *chain) set(block int64, to uint8) {
	for {
		from := c.slot(block)
		if from == to {
			return
		}
		c.move(block, from, to)
	}
}

func (c *chain) stamp(region int, stamp uint64) {
	for {
		old := c.stamps[region].Load()
		if old >= stamp || c.stamps[region].CompareAndSwap(old, stamp) {
			return
		}
	}
}

// stamped reports whether all regions from first to last have this stamp or a later one.
func (c *chain) stamped(first, last int, stamp uint64) bool {
	for r := first; r <= last; r++ {
		if c.stamps[r].Load() < stamp {
			return false
		}
	}
	return true
}

// geometry describes how a volume is divided into regions and blocks.
type geometry struct {
	size   int64
	region int64
	block  int64
}

// blocksPerRegion is the maximum number of blocks in a region. A block has at least two sectors, so
// partial block writes are possible even with tiny regions.
const blocksPerRegion = 16

func newGeometry(size uint64, regionSize uint32) geometry {
	return geometry{size: int64(size), region: int64(regionSize), block: max(int64(regionSize)/blocksPerRegion, 2*sectorSize)}
}

func (g geometry) regions() int { return regions(uint64(g.size), uint32(g.region)) }

// page returns the number of bytes that one checksum covers.
func (g geometry) page() int64 { return min(g.block, pageSize) }

// perRegion returns the number of blocks in a region.
func (g geometry) perRegion() int64 { return g.region / g.block }

// words returns the number of 64-bit words in the block map (chain.where).
func (g geometry) words() int { return int((int64(g.regions())*g.perRegion() + 7) / 8) }

// blocks iterates over a region's blocks, up to the end of the volume.
func (g geometry) blocks(region int) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		first := int64(region) * g.perRegion()
		for b := first; b < first+g.perRegion() && b*g.block < g.size; b++ {
			if !yield(b) {
				return
			}
		}
	}
}

// span returns a block's byte range, clipped to the end of the volume.
func (g geometry) span(block int64) span {
	return span{block * g.block, min((block+1)*g.block, g.size)}
}

// mask returns the bit that represents a block in the bitmask of its region's blocks.
func (g geometry) mask(block int64) uint16 { return 1 << (block % g.perRegion()) }

func (g geometry) regionOf(block int64) int { return int(block / g.perRegion()) }

// span is the half-open byte range [from, to).
type span struct{ from, to int64 }

func (s span) len() int64 { return s.to - s.from }

func spanOf(p []byte, off int64) span { return span{off, off + int64(len(p))} }

// in returns the range's part of p, which holds the data at offset off. It returns nil if p is nil.
func (s span) in(p []byte, off int64) []byte {
	if p == nil {
		return nil
	}
	return p[s.from-off : s.to-off]
}

// split cuts the range at the multiples of size.
func (s span) split(size int64) iter.Seq[span] {
	return func(yield func(span) bool) {
		for from := s.from; from < s.to; {
			to := min(s.to, from-from%size+size)
			if !yield(span{from, to}) {
				return
			}
			from = to
		}
	}
}

// appendSpan appends the byte range s to the list. s must lie after every range in the list. If s
// is adjacent to the last range, the two are merged.
func appendSpan(spans []span, s span) []span {
	if n := len(spans); n > 0 && spans[n-1].to == s.from {
		spans[n-1].to = s.to
		return spans
	}
	return append(spans, s)
}
