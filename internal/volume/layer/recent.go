package layer

import "sync/atomic"

// This file stamps ahead of scattered writes. A database writes to much the same regions in each generation, and
// the first write to each would wait for a sync of the table. So where that shows, the regions that were written in
// the generation before get their stamps together. A copy after a failure is longer by those at most.

// writtenAgain is how many regions on a page of the table have to be written again until the others are stamped.
const writtenAgain = 4

// recent says which regions were written in a generation, and in the last one before it that had a write. Stamps
// can't: some are ahead of writes that never came. Safe for concurrent use.
type recent struct {
	generation  uint64
	now, before regionSet
}

// regionSet has a bit for each region that the volume had when it was made.
type regionSet []atomic.Uint64

func (s regionSet) has(region int) bool {
	return region/64 < len(s) && s[region/64].Load()&(1<<(region%64)) != 0
}

func (s regionSet) add(region int) {
	if region/64 < len(s) && !s.has(region) {
		s[region/64].Or(1 << (region % 64))
	}
}

// wrote notes a write, and returns what is recent in its generation; nil if that is over.
func (f *Files) wrote(r *request) *recent {
	g, was := f.geometry(), f.recent.Load()
	is := was
	if was == nil || was.generation < r.stamp {
		is = &recent{generation: r.stamp, now: make(regionSet, (g.regions()+63)/64)}
		if was != nil {
			is.before = was.now
		}
		if !f.recent.CompareAndSwap(was, is) {
			return f.wrote(r)
		}
	}
	if is.generation != r.stamp {
		return nil
	}
	for region := r.off / g.region; region*g.region < r.off+r.n; region++ {
		is.now.add(int(region))
	}
	return is
}

// stampRecent stamps what is likely to be written soon on the page of the table that a request changes anyway.
func (b *batch) stampRecent(r *request) {
	own, perPage := int(r.off/b.g.region), b.into.table.perPage()
	// Others need no sync. And these have changed since the last snapshot, so no export gets longer.
	inPlace := func(region int) bool { return b.c.where == nil || b.c.begun(b.g, region) }
	if r.recent == nil || b.marks[own].stamp != r.stamp || !inPlace(own) {
		return
	}
	var likely []int
	again, first := 0, own/perPage*perPage
	for region := first; region < first+perPage; region++ {
		switch {
		case !r.recent.before.has(region):
		case r.recent.now.has(region):
			again++
		case inPlace(region):
			likely = append(likely, region)
		}
	}
	if again < writtenAgain {
		return
	}
	for _, region := range likely {
		b.stampRegion(region, r.stamp)
	}
}
