package layer

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"
)

// This file changes a checkedFile.

// put is like the function put, and updates the checksums.
func (c *checkedFile) put(s span, p []byte, thin bool) error {
	if p == nil {
		return c.punch(s)
	}
	for part := range c.parts(s) {
		if err := c.putPart(part, part.in(p, s.from), thin); err != nil {
			return err
		}
	}
	return nil
}

// punch zeroes a range. Stripes without checksums need no update, so that trimming a large empty volume is quick.
func (c *checkedFile) punch(s span) error {
	c.punching.RLock()
	defer c.punching.RUnlock()
	head, pages, tail := c.align(s)
	for _, part := range []span{head, tail} {
		if part.len() == 0 {
			continue
		}
		if err := c.putPart(part, nil, false); err != nil {
			return err
		}
	}
	if pages.len() == 0 {
		return nil
	}
	return c.punchPages(pages)
}

func (c *checkedFile) punchPages(s span) error {
	done := s.from
	punchUpTo := func(end int64) error {
		if end == done {
			return nil
		}
		return c.data.Punch(done, end-done)
	}
	err := c.eachRecorded(s, func(part span) error {
		if err := punchUpTo(part.from); err != nil {
			return err
		}
		done = part.to
		return c.putPart(part, nil, false)
	})
	if err == nil {
		err = punchUpTo(s.to)
	}
	if err != nil {
		return err
	}
	stripe := c.page * stripePages
	if first, last := (s.from+stripe-1)/stripe, s.to/stripe; first < last {
		return c.sums.Punch(first*pageSize, (last-first)*pageSize)
	}
	return nil
}

func (c *checkedFile) putPart(s span, p []byte, thin bool) error {
	defer c.lock(s.from).Unlock()
	write := func() error { return put(c.data, s, p, thin) }
	if s.len() >= c.page {
		return c.change(s, p, write)
	}
	page, err := c.readPage(s.from)
	if err != nil {
		return err
	}
	if !page.intact { // The new checksum must not vouch for the rest of the page.
		c.needsScrub.Store(true)
		c.marker.Fill(page.data)
		write = func() error { return put(c.data, page.span, page.data, false) }
	}
	clear(s.in(page.data, page.from))
	copy(s.in(page.data, page.from), p)
	return c.change(page.span, page.data, write)
}

// change takes the three steps of a write. The function write gives whole pages the content p, which is nil for zeros.
// The caller must hold the stripe's lock.
func (c *checkedFile) change(s span, p []byte, write func() error) (err error) {
	after := c.compute(s, p)
	if after.len() == 1 && c.isSettled(s.from) {
		_, err = c.sums.WriteAt(after[sumSize/2:], c.entries(s).from+sumSize/2)
	} else {
		err = c.announce(s, after)
	}
	if err == nil {
		err = write()
	}
	if err == nil {
		err = c.writeSums(s, after)
	}
	if err != nil {
		c.settled.remove(c.stripeOf(s.from))
	}
	return err
}

// announce sets the second checksums of some pages, and makes the first ones those of the present data.
func (c *checkedFile) announce(s span, after sumList) error {
	during, err := c.readSums(s)
	if err != nil {
		return err
	}
	condemned := false
	for i := range after.len() {
		current, next := during.at(i)
		if current != next { // Only the data shows which checksum applies.
			page, err := c.readPage(s.from + int64(i)*c.page)
			if err != nil {
				return err
			}
			if c.sum(page.data) == next {
				current = next
			}
			condemned = condemned || !page.intact
		}
		next, _ = after.at(i)
		during.set(i, current, next)
	}
	if err := c.writeSums(s, during); err != nil || !condemned {
		return err
	}
	return c.syncSums() // The new data may equal the condemned data.
}

// isSettled reports whether the stripe at an offset is known to have no interrupted write. The caller must hold its lock.
func (c *checkedFile) isSettled(off int64) bool {
	stripe := c.stripeOf(off)
	if c.settled.has(stripe) {
		return true
	}
	buf := copyBuffers.Get().(*[copyStep]byte)
	defer copyBuffers.Put(buf)
	n, err := c.sums.ReadAt(buf[:pageSize], stripe*pageSize)
	if err != nil && !errors.Is(err, io.EOF) {
		return false
	}
	for i := range n / sumSize {
		if current, next := sumList(buf[:]).at(i); current != next {
			return false
		}
	}
	c.settled.add(stripe)
	return true
}

// stripeCache is a set of stripe numbers that forgets a member when another needs its slot.
type stripeCache []atomic.Int32

// maxCachedStripes covers a working set of 16 GiB with 32 KiB of memory.
const maxCachedStripes = 8192

func (s stripeCache) slot(stripe int64) *atomic.Int32 { return &s[stripe%int64(len(s))] }
func (s stripeCache) has(stripe int64) bool           { return s.slot(stripe).Load() == int32(stripe+1) }
func (s stripeCache) add(stripe int64)                { s.slot(stripe).Store(int32(stripe + 1)) }
func (s stripeCache) remove(stripe int64)             { s.slot(stripe).Store(0) }

// compute returns the entries for whole pages with the content p, which is nil for zeros.
func (c *checkedFile) compute(s span, p []byte) sumList {
	sums := make(sumList, c.entries(s).len())
	for i := 0; len(p) > 0; i++ {
		n := min(len(p), int(c.page))
		sum := c.sum(p[:n])
		sums.set(i, sum, sum)
		p = p[n:]
	}
	return sums
}

// share reflinks whole pages together with their checksums, so that damage remains detectable. It reports whether it
// succeeded. Nothing may read the range until then.
func (c *checkedFile) share(from *checkedFile, s span) bool {
	for page := range s.split(c.page) {
		if from.isUnverified(page.from) {
			return false
		}
	}
	if !c.data.Share(from.data, s.from, s.len()) {
		return false
	}
	for part := range s.split(c.page * stripePages) {
		if c.copySums(from, part) != nil {
			return false
		}
	}
	return true
}

func (c *checkedFile) copySums(from *checkedFile, s span) error {
	defer c.lock(s.from).Unlock()
	c.settled.remove(c.stripeOf(s.from))
	sums, err := from.readSums(s)
	if err != nil {
		return err
	}
	return c.writeSums(s, sums)
}

// repair replaces the damaged sectors within one page by those of p, and reports whether it changed anything. If
// ifRecorded is set, p may be stale, and is used only if it matches the page's checksum.
func (c *checkedFile) repair(s span, p []byte, ifRecorded bool) (changed bool, _ error) {
	defer c.lock(s.from).Unlock()
	page, err := c.readPage(s.from)
	if err != nil {
		return false, err
	}
	// The checksum 0 proves nothing, because a wiped checksum file has it too.
	recorded, _ := page.sums.at(0)
	if ifRecorded && (!page.sums.condemns(0, c.sum(page.data)) || s != page.span || recorded == 0 || recorded != c.sum(p)) {
		return false, nil
	}
	if !page.intact {
		c.marker.Fill(page.data)
	}
	if !c.marker.Patch(s.in(page.data, page.from), p) {
		return false, nil
	}
	err = c.change(page.span, page.data, func() error { return putThin(c.data, page.from, page.data) })
	c.reporting.Lock()
	defer c.reporting.Unlock()
	delete(c.reported, page.from)
	return true, err
}

// recompute accepts the content of whole pages that are not condemned, and stores their checksums. It returns the number
// of bytes read.
func (c *checkedFile) recompute(s span) (read int64, _ error) {
	for part := range s.split(c.page * stripePages) {
		n, err := c.recomputeStripe(part)
		if read += n; err != nil {
			return read, err
		}
	}
	return read, nil
}

func (c *checkedFile) recomputeStripe(s span) (read int64, _ error) {
	c.punching.Lock()
	defer c.punching.Unlock()
	defer c.lock(s.from).Unlock()
	hasData, err := c.data.HasData(s.from, s.len())
	if err != nil {
		return 0, err
	}
	var p []byte
	if hasData {
		p = make([]byte, s.len())
	}
	stored, err := c.load(p, s)
	sums := c.compute(s, p)
	for i := range stored.len() {
		if sum, _ := sums.at(i); stored.condemns(i, sum) {
			current, next := stored.at(i)
			sums.set(i, current, next)
		}
	}
	if err == nil && (hasData || !slices.Equal(stored, sums)) { // After a failed sync, only the page cache has them.
		err = c.writeSums(s, sums)
	}
	return int64(len(p)), err
}

// syncSums makes the checksums durable.
func (c *checkedFile) syncSums() error {
	c.syncing.Lock()
	defer c.syncing.Unlock()
	if c.syncErr == nil {
		c.syncErr = syncFile(c.sums, "checksums")
	}
	return c.syncErr
}

// sync makes the data and the checksums durable.
func (c *checkedFile) sync(what string) error {
	if err := syncFile(c.data, what); err != nil {
		return err
	}
	return c.syncSums()
}

// grow durably extends both files.
func (c *checkedFile) grow(size int64) error {
	if err := errors.Join(c.sums.Truncate(sumsSize(size, c.page)), c.data.Truncate(size)); err != nil {
		return err
	}
	return c.sync("extended data file")
}

func (c *checkedFile) Close() error { return errors.Join(c.data.Close(), c.sums.Close()) }
