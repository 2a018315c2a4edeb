package layer

import "sync/atomic"

// This file stamps regions in advance of scattered writes. A database writes to mostly the same
// regions in every generation. Normally, the first write to each region must wait until the
// region's stamp is synced. When such repeated writes are detected, the regions written in the
// previous generation are stamped in advance with a single sync. At worst, a resync after a failure
// copies those regions unnecessarily.

// rewriteThreshold decides when regions are stamped in advance. Each page of the layer table is
// considered separately. Among a page's regions, only those written in the previous generation
// count. Once this many of those regions have been written again, the remaining ones are stamped in
// advance.
const rewriteThreshold = 4

// recentWrites records the regions written in one generation, and those written in the most recent
// earlier generation that had writes. The regions' stamps cannot provide this information, because
// a region that was stamped in advance may never have been written. recentWrites is safe for
// concurrent use.
type recentWrites struct {
	generation  uint64
	now, before regionSet
}

// regionSet is a set of regions, stored as a bitmap. It ignores regions that were added to the
// volume after the set was created.
type regionSet []atomic.Uint64

func (s regionSet) has(region int) bool {
	return region/64 < len(s) && s[region/64].Load()&(1<<(region%64)) != 0
}

func (s regionSet) add(region int) {
	if region/64 < len(s) && !s.has(region) {
		s[region/64].Or(1 << (region % 64))
	}
}

// recordWrite records a write and returns the set of recent writes for the write's generation. It
// returns nil if a newer generation has already begun.
func (f *Files) recordWrite(r *request) *recentWrites {
	g, prev := f.geometry(), f.recent.Load()
	cur := prev
	if prev == nil || prev.generation < r.stamp {
		cur = &recentWrites{generation: r.stamp, now: make(regionSet, (g.regions()+63)/64)}
		if prev != nil {
			cur.before = prev.now
		}
		if !f.recent.CompareAndSwap(prev, cur) {
			return f.recordWrite(r)
		}
	}
	if cur.generation != r.stamp {
		return nil
	}
	for region := r.off / g.region; region*g.region < r.off+r.n; region++ {
		cur.now.add(int(region))
	}
	return cur
}

// stampRecent stamps the regions that are likely to be written soon. It considers only regions on
// the table page that the request has to write anyway.
func (b *batch) stampRecent(r *request) {
	own, perPage := int(r.off/b.g.region), rowsPerPage
	// Stamp only the regions that are written in place, because only in-place writes wait for a
	// sync. These regions have already changed since the last snapshot, so the extra stamps do not
	// enlarge an incremental export.
	inPlace := func(region int) bool { return b.c.where == nil || b.c.holdsAny(b.g, region) }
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
	if again < rewriteThreshold {
		return
	}
	for _, region := range likely {
		b.stampRegion(region, r.stamp)
	}
}
