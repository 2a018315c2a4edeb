package layer

import "sync"

// This file detects sequential streams of reads and writes, for read-ahead and for stamping regions
// in advance.

const (
	// maxReadAhead bounds the read-ahead window. readAheadStep is the size of each request to the
	// kernel, which may ignore anything beyond its own read_ahead_kb. Both are in bytes.
	maxReadAhead, readAheadStep = 8 << 20, 128 << 10
	// Once a sequential write has covered stampsAfter regions, regions are stamped in advance. Each
	// time the write stamps a region, it also stamps the next stampsAhead regions.
	stampsAfter, stampsAhead = 64, 32
)

// stream is a sequence of requests, each of which starts near the end of the previous one. The
// match is inexact because concurrent requests get reordered.
type stream struct{ end, length int64 }

// after returns the state of the sequential stream after one more request. If the request does not
// continue the stream, the result is a new stream.
func (s stream) after(off, n int64) stream {
	if near := 16 * n; off < s.end-near || off > s.end+near {
		return stream{off + n, 0}
	}
	return stream{max(s.end, off+n), s.length + min(n, max(0, off+n-s.end))}
}

// readAhead replaces the kernel's read-ahead, which fills the page cache with large folios. On
// ext4, a small write to a large folio is several times as expensive. readAhead is safe for
// concurrent use.
type readAhead struct {
	mu        sync.Mutex
	stream    stream
	requested int64 // end offset of the data requested so far
}

// plan returns the state of the sequential stream after a read, and the range to prefetch. The
// read-ahead window is as large as the amount that the stream has read so far, and is refilled once
// half of it has been consumed.
func (r *readAhead) plan(off, n int64) (stream, span) {
	s := r.stream.after(off, n)
	window := min(s.length, maxReadAhead)
	if window < readAheadStep || r.requested >= s.end+window/2 {
		return s, span{}
	}
	return s, span{max(r.requested, s.end), s.end + window}
}

func (r *readAhead) record(s stream, prefetch span) {
	if r.stream, r.requested = s, max(r.requested, prefetch.to); s.length == 0 {
		r.requested = 0
	}
}

// next records a read and returns the range to prefetch.
func (r *readAhead) next(off, n int64) span {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, prefetch := r.plan(off, n)
	r.record(s, prefetch)
	return prefetch
}

// recordIfNoPrefetch records a read only if it needs no prefetch, and reports whether the read was
// recorded.
func (r *readAhead) recordIfNoPrefetch(off, n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, prefetch := r.plan(off, n)
	if prefetch.len() == 0 {
		r.record(s, prefetch)
	}
	return prefetch.len() == 0
}

// stampEnd returns the offset up to which a request stamps regions with its generation. A long
// sequential write also stamps the regions that it is about to reach, so that it waits for one sync
// instead of one per region. An unnecessary stamp is harmless, except that a later resync copies
// that region. The caller must hold the commit lock.
func (b *batch) stampEnd(r *request) int64 {
	s, end := &b.f.commit.stream, r.off+r.n
	if r.p == nil || b.c.where != nil { // If the volume has several layers, the stamps can wait for the next flush.
		return end
	}
	if b.marks[int((end-1)/b.g.region)].stamp >= r.stamp || b.f.stamped(b.c, b.g, r.off, r.n, r.stamp) {
		return end // already stamped by another request in the batch
	}
	if *s = s.after(r.off, max(r.n, b.g.region)); s.length < stampsAfter*b.g.region {
		return end
	}
	s.end = min(b.g.size, end+stampsAhead*b.g.region)
	return s.end
}
