package volume

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"
)

// Range is the half-open byte range [Start, End) of a volume.
type Range struct{ Start, End int64 }

// Len returns the range's length in bytes.
func (r Range) Len() int64 { return r.End - r.Start }

// TotalLen returns the sum of the ranges' lengths.
func TotalLen(ranges []Range) (total int64) {
	for _, r := range ranges {
		total += r.Len()
	}
	return total
}

// MergeRanges sorts ranges, joins those that overlap or touch, and drops empty ones. It reuses the
// slice.
func MergeRanges(ranges []Range) []Range {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.Start, b.Start) })
	merged := ranges[:0]
	for _, r := range ranges {
		if last := len(merged) - 1; last >= 0 && r.Start <= merged[last].End {
			merged[last].End = max(merged[last].End, r.End)
		} else if r.Len() > 0 {
			merged = append(merged, r)
		}
	}
	return merged
}

// SplitRanges yields the ranges in parts of at most size bytes.
func SplitRanges(ranges []Range, size int64) iter.Seq[Range] {
	return func(yield func(Range) bool) {
		for _, r := range ranges {
			for start := r.Start; start < r.End; start += size {
				if !yield(Range{start, min(start+size, r.End)}) {
					return
				}
			}
		}
	}
}

// Overlaps reports whether r shares a byte with any of the ranges, which must come from MergeRanges.
func Overlaps(ranges []Range, r Range) bool {
	i, _ := slices.BinarySearchFunc(ranges, r.Start+1, func(e Range, end int64) int { return cmp.Compare(e.End, end) })
	return i < len(ranges) && ranges[i].Start < r.End
}

// CheckRange returns ErrRange unless the request is aligned and within a volume of the given size.
func (r *Request) CheckRange(size int64) error {
	if r.Off < 0 || r.Len < 0 || (r.Off|r.Len)%SectorSize != 0 || r.Off > size-r.Len {
		return fmt.Errorf("%s of %d bytes at %d in a volume of %d bytes: %w", r.Op, r.Len, r.Off, size, ErrRange)
	}
	return nil
}

// SparseWrite returns a request that stores data at off. If the data is all zeros, the request is an
// OpZero, which allocates no space.
func SparseWrite(off int64, data []byte) *Request {
	if bytes.Count(data, []byte{0}) == len(data) {
		return &Request{Op: OpZero, Off: off, Len: int64(len(data))}
	}
	return &Request{Op: OpWrite, Off: off, Len: int64(len(data)), Data: data}
}

// ForEachRange calls f for the ranges, with at most limit calls at a time, and returns the first error.
func ForEachRange(ctx context.Context, ranges iter.Seq[Range], limit int, f func(context.Context, Range) error) error {
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(limit)
	for r := range ranges {
		if running.Err() != nil {
			break
		}
		g.Go(func() error { return f(running, r) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return context.Cause(ctx)
}
