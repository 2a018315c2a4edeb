package layer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeebo/xxh3"

	_ "github.com/argon-cluster/argon/internal/host/noavx512" // XXH3 is faster without it.
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	// sumSize is the size of a page's entry in a checksum file.
	sumSize = 8
	// stripePages is the number of data pages whose entries share one page of the checksum file.
	stripePages = pageSize / sumSize
	// maxReported bounds how many damaged pages of a file are reported before some of them are repaired.
	maxReported = 1024
)

// checkedFile is a data file with a checksum for each page (D1). It is safe for concurrent use.
//
// The checksums are in a second file, so that a lost or misdirected write cannot affect a page and its checksum alike.
// A page's entry holds two checksums, and the page is intact if it matches either. They differ only during a write:
//
//  1. Set the second checksum to that of the new data.
//  2. Write the data.
//  3. Set the first checksum too.
//
// A killed process or a full disk therefore leaves no false mismatch. A power failure does, because the two files
// reach the disk independently. recover.go deals with that.
//
// A page that fails its check is condemned: its second checksum becomes the complement of that of the wrong data. The page
// then stays unreadable even if a power failure makes its region unverified, unless it has changed.
type checkedFile struct {
	data, sums File
	page       int64 // bytes per checksum
	marker     *wire.Marker
	// unverified, if not nil, reports whether the page at an offset may lack its checksum.
	unverified func(off int64) bool
	// onMismatch is called when a page is first found to be damaged.
	onMismatch func()
	// needsScrub is set when a write marks sectors as lost.
	needsScrub *atomic.Bool

	// stripes serializes the changes to a stripe. Reads take a lock only to confirm a mismatch.
	stripes [64]sync.Mutex

	// settled holds stripes in which the two checksums of every page are equal. A write of one page then needs no
	// read, which would cost a tenth of the rate of random writes.
	settled stripeCache
	// punching is read-locked by punch, which relies on the holes in the checksum file, and locked by recompute.
	punching sync.RWMutex

	reporting sync.Mutex
	reported  map[int64]bool // offsets of pages

	condemned atomic.Bool // a page was condemned since the last syncCondemned

	syncing sync.Mutex
	syncErr error // sticky, because the kernel reports a writeback error only once
}

func newCheckedFile(data, sums File, page int64) *checkedFile {
	return &checkedFile{data: data, sums: sums, page: page, reported: map[int64]bool{}}
}

// sumsSize returns the size of the checksum file for size bytes of data.
func sumsSize(size, page int64) int64 { return (size + page - 1) / page * sumSize }

// sum returns the checksum of a page, which is padded with zeros. Only a page of zeros has the checksum 0, so a hole in
// the data file needs only a hole in the checksum file.
//
// A CRC would not do. All pages that end with their own CRC, such as the extent blocks of ext4, have the same CRC, so the
// loss of a write to one of them would go unnoticed.
func (c *checkedFile) sum(p []byte) uint32 {
	if bytes.Equal(p, zeroPage[:len(p)]) {
		return 0
	}
	if int64(len(p)) < c.page {
		p = slices.Concat(p, zeroPage[len(p):c.page])
	}
	return max(1, uint32(xxh3.Hash(p)))
}

// sumList holds the entries of consecutive pages.
type sumList []byte

func (l sumList) len() int { return len(l) / sumSize }

func (l sumList) at(i int) (current, next uint32) {
	return binary.LittleEndian.Uint32(l[i*sumSize:]), binary.LittleEndian.Uint32(l[i*sumSize+4:])
}

func (l sumList) set(i int, current, next uint32) {
	binary.LittleEndian.PutUint32(l[i*sumSize:], current)
	binary.LittleEndian.PutUint32(l[i*sumSize+4:], next)
}

func (l sumList) has(i int, sum uint32) bool {
	current, next := l.at(i)
	return sum == current || sum == next
}

func (l sumList) condemns(i int, sum uint32) bool {
	current, next := l.at(i)
	return next == ^sum && current != next && current != sum
}

// entries returns the range of the checksum file that covers a range of the data.
func (c *checkedFile) entries(s span) span {
	return span{s.from / c.page * sumSize, sumsSize(s.to, c.page)}
}

func (c *checkedFile) readSums(s span) (sumList, error) {
	e := c.entries(s)
	sums := make(sumList, e.len())
	if _, err := c.sums.ReadAt(sums, e.from); err != nil {
		return nil, fmt.Errorf("read checksums: %w", err)
	}
	return sums, nil
}

// cachedSums is like readSums, but returns nil instead of waiting for the disk.
func (c *checkedFile) cachedSums(s span) sumList {
	e := c.entries(s)
	if sums := make(sumList, e.len()); c.sums.ReadCached(sums, e.from) {
		return sums
	}
	return nil
}

func (c *checkedFile) writeSums(s span, sums sumList) error {
	if _, err := c.sums.WriteAt(sums, c.entries(s).from); err != nil {
		return fmt.Errorf("write checksums: %w", err)
	}
	return nil
}

func (c *checkedFile) stripeOf(off int64) int64 { return off / c.page / stripePages }

// lock locks the stripe that contains an offset.
func (c *checkedFile) lock(off int64) *sync.Mutex {
	mu := &c.stripes[c.stripeOf(off)%int64(len(c.stripes))]
	mu.Lock()
	return mu
}

// align splits a range into its whole pages and the parts before and after them. Each can be empty.
func (c *checkedFile) align(s span) (head, pages, tail span) {
	first := min(s.to, (s.from+c.page-1)/c.page*c.page)
	last := max(first, s.to/c.page*c.page)
	return span{s.from, first}, span{first, last}, span{last, s.to}
}

// parts splits a range so that each part is either less than a page, or whole pages of one stripe.
func (c *checkedFile) parts(s span) iter.Seq[span] {
	return func(yield func(span) bool) {
		for stripe := range s.split(c.page * stripePages) {
			head, pages, tail := c.align(stripe)
			for _, part := range [...]span{head, pages, tail} {
				if part.len() > 0 && !yield(part) {
					return
				}
			}
		}
	}
}

// matches reports whether whole pages match their checksums.
func (c *checkedFile) matches(p []byte, off int64, sums sumList) bool {
	for i := range sums.len() {
		at := int64(i) * c.page
		sum := c.sum(p[at:min(at+c.page, int64(len(p)))])
		if !sums.has(i, sum) && (sums.condemns(i, sum) || !c.isUnverified(off+at)) {
			return false
		}
	}
	return true
}

func (c *checkedFile) isUnverified(off int64) bool { return c.unverified != nil && c.unverified(off) }

// dataPage is a page that was read from a checkedFile. The last page of a file can be short.
type dataPage struct {
	span
	data   []byte
	sums   sumList
	intact bool
}

// readPage reads and verifies the page that contains an offset. The caller must hold the stripe's lock.
func (c *checkedFile) readPage(off int64) (p dataPage, err error) {
	size, err := c.data.Size()
	if err != nil {
		return p, err
	}
	if off >= size {
		return p, fmt.Errorf("the data file was truncated to %d bytes", size)
	}
	p.from = off - off%c.page
	p.to = min(p.from+c.page, size)
	p.data = make([]byte, p.len())
	if p.sums, err = c.load(p.data, p.span); err != nil {
		return p, err
	}
	if p.intact = c.matches(p.data, p.from, p.sums); !p.intact {
		c.report(p.from)
		c.condemn(p)
	}
	return p, nil
}

// condemn ignores errors, because the page is unreadable anyway. An image has no marker, and is never unverified.
func (c *checkedFile) condemn(p dataPage) {
	if current, next := p.sums.at(0); current == next && c.marker != nil {
		c.settled.remove(c.stripeOf(p.from))
		p.sums.set(0, current, ^c.sum(p.data))
		_ = c.writeSums(p.span, p.sums)
		c.condemned.Store(true)
	}
}

// syncCondemned makes the work of condemn durable. The next checkpoint reports a failure.
func (c *checkedFile) syncCondemned() {
	if c.condemned.Swap(false) {
		_ = c.syncSums()
	}
}

// load reads whole pages into p, and returns their entries.
func (c *checkedFile) load(p []byte, s span) (sumList, error) {
	if _, err := c.data.ReadAt(p, s.from); err != nil {
		return nil, err
	}
	return c.readSums(s)
}

func (c *checkedFile) report(off int64) {
	c.reporting.Lock()
	defer c.reporting.Unlock()
	if !c.reported[off] && len(c.reported) < maxReported {
		c.reported[off] = true
		c.onMismatch()
	}
}

// ReadAt fills p. It returns volume.ErrDamaged if a page does not match its checksum or a sector is marked as lost.
func (c *checkedFile) ReadAt(p []byte, off int64) error {
	for part := range c.parts(spanOf(p, off)) {
		if err := c.readPart(part.in(p, off), part); err != nil {
			return err
		}
	}
	if lost := c.marker.Find(p, off); len(lost) > 0 {
		return fmt.Errorf("lost sector at offset %d: %w", lost[0].Start, volume.ErrDamaged)
	}
	return nil
}

func (c *checkedFile) readPart(p []byte, s span) error {
	if s.len() >= c.page {
		if sums, err := c.load(p, s); err != nil || c.matches(p, s.from, sums) {
			return err
		}
	}
	defer c.lock(s.from).Unlock()
	for part := range s.split(c.page) {
		page, err := c.readPage(part.from)
		if err != nil {
			return err
		}
		if !page.intact {
			return fmt.Errorf("page at offset %d: %w", page.from, volume.ErrDamaged)
		}
		copy(part.in(p, s.from), page.data[part.from-page.from:])
	}
	return nil
}

// ReadCached fills p if its pages are intact and in the page cache, and reports whether it did.
func (c *checkedFile) ReadCached(p []byte, off int64) bool {
	s := spanOf(p, off)
	if whole := (span{s.from / c.page * c.page, (s.to + c.page - 1) / c.page * c.page}); whole != s {
		pages := make([]byte, whole.len())
		return c.ReadCached(pages, whole.from) && copy(p, s.in(pages, whole.from)) == len(p)
	}
	if !c.data.ReadCached(p, off) {
		return false
	}
	sums := c.cachedSums(s)
	return sums != nil && c.matches(p, off, sums) && len(c.marker.Find(p, off)) == 0
}

// Extents is like Base.Extents. A hole counts as data if the checksums say that it should have data, so that
// callers read it and notice the loss.
func (c *checkedFile) Extents(off, n int64, found func(n int64, hole bool) bool) error {
	m := merger{found: found}
	var failed error
	err := fileExtents(c.data, off, n, func(n int64, hole bool) bool {
		s := span{off, off + n}
		if off += n; !hole {
			return m.add(n, false)
		}
		failed = c.eachSummed(s, func(page span) {
			m.add(page.from-s.from, true)
			m.add(page.len(), false)
			s.from = page.to
		})
		return failed == nil && m.add(s.len(), true)
	})
	m.flush()
	return errors.Join(err, failed)
}

// eachSummed calls found for the pages in a range that must not be zeros.
func (c *checkedFile) eachSummed(s span, found func(page span)) error {
	return c.eachRecorded(s, func(part span) error {
		sums, err := c.readSums(part)
		for i := range sums.len() {
			if from := part.from + int64(i)*c.page; !sums.has(i, 0) {
				found(span{from, min(from+c.page, part.to)})
			}
		}
		return err
	})
}

// eachRecorded calls do for the parts of a range for which the checksum file is not a hole.
func (c *checkedFile) eachRecorded(s span, do func(part span) error) error {
	e := c.entries(s)
	var failed error
	err := fileExtents(c.sums, e.from, e.len(), func(n int64, hole bool) bool {
		covered := span{max(s.from, e.from/sumSize*c.page), min(s.to, (e.from+n)/sumSize*c.page)}
		if e.from += n; hole {
			return true
		}
		for part := range c.parts(covered) {
			if failed = do(part); failed != nil {
				break
			}
		}
		return failed == nil
	})
	return errors.Join(err, failed)
}
