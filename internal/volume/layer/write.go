package layer

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// zeroStep bounds how many bytes are zeroed at once in a replica that has several layers or a base.
const zeroStep = 8 << 30

// moving is the set of blocks that compaction is moving. Writes to them wait until done is closed.
type moving struct {
	blocks map[int64]bool
	done   chan struct{}
}

// Write stamps each region in the range with the given generation, and then writes p. If the
// generation is 0, no region is stamped. On a full disk Write fails, possibly after writing part of
// p.
func (f *Files) Write(p []byte, off int64, generation uint64) error {
	return f.execute(&request{off: off, n: int64(len(p)), stamp: generation, p: p})
}

// WriteThin is like Write but punches holes for the all-zero pages of p, replacing any previous
// data.
func (f *Files) WriteThin(p []byte, off int64, generation uint64) error {
	return f.execute(&request{off: off, n: int64(len(p)), stamp: generation, p: p, thin: true})
}

func (f *Files) execute(r *request) error {
	r.recent = f.recordWrite(r)
	return f.tracked(r.stamp, func() error {
		if r.n > 0 && f.committed(r.off, r.n, r.stamp) {
			return f.inPlace(r.span(), r.p, r.thin)
		}
		return f.change(r)
	})
}

// Zero is like Write with zeros, and frees the range's space.
func (f *Files) Zero(off, n int64, generation uint64) error {
	step := n
	if f.chain.Load().where != nil {
		step = zeroStep
	}
	for at := off; at < off+n; at += step {
		r := &request{off: at, n: min(step, off+n-at), stamp: generation}
		if err := f.tracked(generation, func() error { return f.change(r) }); err != nil {
			return err
		}
	}
	return nil
}

func (f *Files) change(r *request) error {
	if r.n == 0 {
		return nil
	}
	if err := f.prepare(r); err != nil {
		return fmt.Errorf("replica %s: prepare write of %d bytes at %d: %w", f.dir, r.n, r.off, err)
	}
	for _, s := range r.rest {
		if err := f.inPlace(s, s.in(r.p, r.off), r.thin); err != nil {
			return err
		}
	}
	return nil
}

// inPlace writes p, or zeros if p is nil, to the layers that hold the blocks.
func (f *Files) inPlace(s span, p []byte, thin bool) error {
	c := f.chain.Load()
	if c.where == nil {
		return c.top().data.put(s, p, thin)
	}
	g := f.geometry()
	f.maps.RLock()
	defer f.maps.RUnlock()
	for m := f.moving.Load(); m != nil && m.touches(g, s); m = f.moving.Load() {
		f.maps.RUnlock()
		<-m.done
		f.maps.RLock()
	}
	c = f.chain.Load()
	return c.runs(g, s.from, s.len(), c.slot, func(run span, slot uint8) (bool, error) {
		return true, c.bySlot[slot].data.put(run, run.in(p, s.from), thin)
	})
}

func (m *moving) touches(g geometry, s span) bool {
	for b := s.from / g.block; b*g.block < s.to; b++ {
		if m.blocks[b] {
			return true
		}
	}
	return false
}

// put writes p to a file, or punches a hole if p is nil.
func put(file File, s span, p []byte, thin bool) error {
	switch {
	case p == nil:
		return file.Punch(s.from, s.len())
	case thin:
		return putThin(file, s.from, p)
	}
	_, err := file.WriteAt(p, s.from)
	return err
}

// pageSize is the granularity of holes and of checksums in bytes. It matches the file system's
// allocation unit.
const pageSize = 4096

// putThin writes p to a file and punches holes for its all-zero pages.
func putThin(file File, off int64, p []byte) error {
	return pages(off, p, func(at, n int64, zero bool) error {
		if zero {
			return file.Punch(off+at, n)
		}
		_, err := file.WriteAt(p[at:at+n], off+at)
		return err
	})
}

// DataBytes returns how many bytes WriteThin would actually write for p at offset off. All-zero
// pages do not count.
func DataBytes(p []byte, off int64) (sum int64) {
	_ = pages(off, p, func(_, n int64, zero bool) error {
		if !zero {
			sum += n
		}
		return nil
	})
	return sum
}

// pages splits p, which is to be written at offset off, into runs of zero and non-zero pages, and
// calls the callback for each run.
func pages(off int64, p []byte, found func(at, n int64, zero bool) error) error {
	size := int64(len(p))
	for at := int64(0); at < size; {
		begin, zero := at, false
		for first := true; at < size; first = false {
			next := min(size, at+pageSize-(off+at)%pageSize)
			is := isZero(p[at:next])
			if first {
				zero = is
			}
			if is != zero {
				break
			}
			at = next
		}
		if err := found(begin, at-begin, zero); err != nil {
			return err
		}
	}
	return nil
}

var zeroPage [pageSize]byte

// isZero reports whether p, which is at most one page long, is all zeros.
func isZero(p []byte) bool { return bytes.Equal(p, zeroPage[:len(p)]) }

// Ready reports whether a write to the range could proceed immediately, without a metadata update
// or a wait for compaction. The range must not be empty.
func (f *Files) Ready(off, n int64, generation uint64) bool {
	m := f.moving.Load()
	return generation >= f.sums.oldest.Load() && f.committed(off, n, generation) &&
		(m == nil || !m.touches(f.geometry(), span{off, off + n}))
}

// SumsCached reports whether an in-place write to the range is likely to find its checksums in the page cache.
func (f *Files) SumsCached(off, n int64) bool {
	c := f.chain.Load()
	file := c.layers[c.target].data
	return file.settled.has(file.stripeOf(off)) || file.cachedSums(span{off, off + n}) != nil
}

// committed reports whether the range can be written in place: its regions are stamped with the
// generation, and the layers above the newest snapshot hold all of its blocks.
func (f *Files) committed(off, n int64, generation uint64) bool {
	c, g := f.chain.Load(), f.geometry()
	return f.stamped(c, g, off, n, generation) && (c.where == nil || c.held(g, off, n))
}

func (f *Files) stamped(c *chain, g geometry, off, n int64, generation uint64) bool {
	return generation <= f.sb.Load().Generation || c.stamped(int(off/g.region), int((off+n-1)/g.region), generation)
}

// held reports whether the writable layers, which are those above the newest snapshot, hold all
// blocks of a range.
func (c *chain) held(g geometry, off, n int64) bool {
	for b := off / g.block; b*g.block < off+n; b++ {
		if !c.writable[c.slot(b)] {
			return false
		}
	}
	return true
}

// CopyUp returns how many bytes must be copied from a snapshot's layers or the base to a writable
// layer before the range can be written.
func (f *Files) CopyUp(off, n int64) int64 {
	c, g := f.chain.Load(), f.geometry()
	if c.where == nil || c.held(g, off, n) {
		return 0
	}
	var sum int64
	for b := off / g.block; b*g.block < off+n; b++ {
		if s := g.span(b); !c.writable[c.slot(b)] && (s.from < off || s.to > off+n) {
			sum += s.len()
		}
	}
	return sum
}

// holdsAny reports whether the writable layers, which are those above the newest snapshot, hold any
// block of a region.
func (c *chain) holdsAny(g geometry, region int) bool {
	for b := range g.blocks(region) {
		if c.writable[c.slot(b)] {
			return true
		}
	}
	return false
}

// request is a write or zero operation whose table rows must be committed before the operation can
// complete.
type request struct {
	off, n   int64
	stamp    uint64
	p        []byte // data to write; nil means zeros
	thin     bool   // punch holes for zero pages
	copyOnly bool   // write nothing; only copy the blocks up

	recent *recentWrites // recent writes in the current generation; nil if unknown

	below []fetched // blocks fetched for copy-up
	rest  []span    // parts of the range left to write after the commit
	done  bool
	err   error
}

func (r *request) span() span { return span{r.off, r.off + r.n} }

func (r *request) covers(s span) bool { return !r.copyOnly && s.from >= r.off && s.to <= r.off+r.n }

// committer implements group commit. Requests that arrive during a commit are committed together in
// the next batch.
type committer struct {
	queueMu sync.Mutex
	waiting []*request

	mu     sync.Mutex // the commit lock; the goroutine that holds it commits all waiting requests
	stream stream     // tracks the writes that needed a new stamp; guarded by mu
}

// prepare returns once the request's regions are stamped and the writable layers, which are those
// above the newest snapshot, hold all of its blocks.
func (f *Files) prepare(r *request) error {
	if f.committed(r.off, r.n, r.stamp) {
		r.rest = []span{r.span()}
		return nil
	}
	defer r.release()
	if err := f.fetch(r); err != nil {
		return err
	}
	f.commit.queueMu.Lock()
	f.commit.waiting = append(f.commit.waiting, r)
	f.commit.queueMu.Unlock()

	f.commit.mu.Lock()
	defer f.commit.mu.Unlock()
	if r.done {
		return r.err
	}
	f.commit.queueMu.Lock()
	batch := f.commit.waiting
	f.commit.waiting = nil
	f.commit.queueMu.Unlock()
	err := f.commitBatch(batch)
	for _, b := range batch {
		b.done, b.err = true, err
	}
	return r.err
}

// batch accumulates the metadata changes of several requests.
type batch struct {
	f      *Files
	c      *chain
	g      geometry
	into   *layerFiles
	marks  map[int]mark
	held   map[int64]bool // blocks that the layer b.into will hold after the commit
	toCopy []span         // ranges to copy up
}

// commitBatch commits the requests' metadata and then updates the in-memory state. It first writes
// the content of the blocks that are not yet in a writable layer. It then writes the table rows,
// which carry the stamps and record that the layer holds those blocks. If possible, it leaves both
// the content and the rows unsynced until the next flush. Otherwise it syncs the content before the
// rows. A power failure at any instant therefore leaves each block with either its old or its new
// content.
func (f *Files) commitBatch(requests []*request) error {
	c := f.chain.Load()
	b := &batch{f: f, c: c, g: f.geometry(), into: c.layers[c.target], marks: map[int]mark{}, held: map[int64]bool{}}
	for _, r := range requests {
		if r.stamp > f.sb.Load().Generation {
			b.stamp(r)
		}
		if err := b.bringUp(r); err != nil {
			return err
		}
	}
	if requests[0].copyOnly { // These blocks get no stamps, so their checksums would not be recomputed.
		if err := b.into.data.syncSums(); err != nil {
			return err
		}
	}
	if err := b.write(); err != nil {
		return err
	}
	for region, m := range b.marks {
		c.stamp(region, m.stamp)
	}
	for block := range b.held {
		c.set(block, c.slots[c.target])
	}
	return nil
}

// write writes the table rows.
func (b *batch) write() error {
	t, marks := b.into.table, sorted(b.marks)
	if b.canDefer(marks) {
		return t.applyProvisional(marks)
	}
	if len(b.held) > 0 {
		if err := t.syncContent(); err != nil {
			return err
		}
	}
	return t.apply(marks)
}

// canDefer reports whether the changed table rows can stay unsynced until the next flush. This is
// normally safe, because only those rows make the newly written blocks visible. If power fails
// before the flush, the rows and the writes to those blocks are lost together. Deferring is not
// safe for a region in which the writable layers already hold blocks. Those blocks are written in
// place, so the region's stamp must be durable first.
func (b *batch) canDefer(marks []mark) bool {
	if b.into.table.boot() == 0 || b.c.where == nil {
		return false
	}
	for _, m := range marks {
		if m.stamp > b.c.stamps[m.region].Load() && b.c.holdsAny(b.g, m.region) && !b.f.hooks.StampLater {
			return false
		}
	}
	return true
}

func sorted(marks map[int]mark) []mark {
	list := make([]mark, 0, len(marks))
	for _, region := range slices.Sorted(maps.Keys(marks)) {
		list = append(list, marks[region])
	}
	return list
}

func (b *batch) stamp(r *request) {
	end := b.stampEnd(r)
	for region := int(r.off / b.g.region); int64(region)*b.g.region < end; region++ {
		b.stampRegion(region, r.stamp)
	}
	b.stampRecent(r)
}

func (b *batch) stampRegion(region int, stamp uint64) {
	if m := b.marks[region]; b.c.stamps[region].Load() < stamp && m.stamp < stamp {
		m.region, m.stamp = region, stamp
		b.marks[region] = m
	}
}

// bringUp adds the request's missing blocks to the lowest writable layer. The writable layers are
// those above the newest snapshot, and a block is missing if none of them holds it yet. A block
// that the request covers gets the request's data. Any other block gets its current content.
func (b *batch) bringUp(r *request) error {
	if b.c.where == nil {
		r.rest = []span{r.span()}
		return nil
	}
	var own []span
	for block := r.off / b.g.block; block*b.g.block < r.off+r.n; block++ {
		s := b.g.span(block)
		part := span{max(s.from, r.off), min(s.to, r.off+r.n)}
		switch {
		case b.c.writable[b.c.slot(block)] || b.held[block]:
			r.rest = appendSpan(r.rest, part)
			continue
		case r.covers(s):
			own = appendSpan(own, s)
		default:
			if i := slices.IndexFunc(r.below, func(f fetched) bool { return f.span == s }); i >= 0 {
				r.below[i].wanted = true
			} else {
				b.toCopy = appendSpan(b.toCopy, s)
			}
			r.rest = appendSpan(r.rest, part)
		}
		b.hold(block)
	}
	if err := b.copyUp(r); err != nil {
		return err
	}
	for _, s := range own {
		if err := b.into.data.put(s, s.in(r.p, r.off), r.thin); err != nil {
			return fmt.Errorf("write %d bytes at %d: %w", s.len(), s.from, err)
		}
	}
	return nil
}

func (b *batch) hold(block int64) {
	region := b.g.regionOf(block)
	m := b.marks[region]
	m.region = region
	m.set |= b.g.mask(block)
	b.marks[region] = m
	b.held[block] = true
}
