package layer

import "sync"

// This file finds streams of reads and writes, and says what to do ahead of them.

const (
	// aheadMost bounds how far is read ahead, and aheadStep is how much the kernel is asked for at once: it
	// may leave out what is beyond its own read_ahead_kb. In bytes.
	aheadMost, aheadStep = 8 << 20, 128 << 10
	// stampsAfter is how many regions a stream has written before stampsAhead more are stamped with each.
	stampsAfter, stampsAhead = 64, 32
)

// stream is a run of requests, each near the end of the one before: several are under way at once, and pass each
// other.
type stream struct{ end, length int64 }

// after is the stream with one more request, or a new one.
func (s stream) after(off, n int64) stream {
	if near := 16 * n; off < s.end-near || off > s.end+near {
		return stream{off + n, 0}
	}
	return stream{max(s.end, off+n), s.length + min(n, max(0, off+n-s.end))}
}

// readAhead takes the place of the kernel's. That one fills the page cache with large folios, and on ext4 each
// small write to one of those then costs several times as much. Safe for concurrent use.
type readAhead struct {
	mu     sync.Mutex
	stream stream
	asked  int64 // up to where
}

// plan is the stream after a read, and what to ask for then: as much as it has read, once half of that is used up.
func (r *readAhead) plan(off, n int64) (stream, span) {
	s := r.stream.after(off, n)
	window := min(s.length, aheadMost)
	if window < aheadStep || r.asked >= s.end+window/2 {
		return s, span{}
	}
	return s, span{max(r.asked, s.end), s.end + window}
}

func (r *readAhead) note(s stream, ask span) {
	if r.stream, r.asked = s, max(r.asked, ask.to); s.length == 0 {
		r.asked = 0
	}
}

// next notes a read, and returns what to ask for.
func (r *readAhead) next(off, n int64) span {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, ask := r.plan(off, n)
	r.note(s, ask)
	return ask
}

// passes notes a read after which there is nothing to ask for, and reports whether it is one.
func (r *readAhead) passes(off, n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, ask := r.plan(off, n)
	if ask.len() == 0 {
		r.note(s, ask)
	}
	return ask.len() == 0
}

// stampEnd is up to where regions are stamped for a request. A long stream of writes has some stamped that it is
// about to reach, and so waits for one sync in place of one for each region. A stamp too many only makes a later
// copy longer. The turn is held.
func (b *batch) stampEnd(r *request) int64 {
	s, end := &b.f.commit.stream, r.off+r.n
	if r.p == nil || b.c.where != nil { // there, stamps may wait for the next flush
		return end
	}
	if b.marks[int((end-1)/b.g.region)].stamp >= r.stamp || b.f.stamped(b.c, b.g, r.off, r.n, r.stamp) {
		return end // by one that it has waited with
	}
	if *s = s.after(r.off, max(r.n, b.g.region)); s.length < stampsAfter*b.g.region {
		return end
	}
	s.end = min(b.g.size, end+stampsAhead*b.g.region)
	return s.end
}
