package volume

import (
	"testing"

	"pgregory.net/rapid"
)

func TestRanges(t *testing.T) {
	anyRange := rapid.Custom(func(t *rapid.T) Range {
		start := rapid.Int64Range(0, 50).Draw(t, "start")
		return Range{start, start + rapid.Int64Range(0, 10).Draw(t, "length")}
	})
	bitsOf := func(r Range) uint64 { return 1<<r.End - 1<<r.Start }
	rapid.Check(t, func(t *rapid.T) {
		ranges := rapid.SliceOf(anyRange).Draw(t, "ranges")
		var want, got uint64
		for _, r := range ranges {
			want |= bitsOf(r)
		}
		merged := MergeRanges(ranges)
		for part := range SplitRanges(merged, 3) {
			if part.Len() > 3 || got>>part.Start != 0 {
				t.Fatalf("part %v of %v is too long or out of order", part, merged)
			}
			got |= bitsOf(part)
		}
		if got != want {
			t.Fatalf("%v covers %b, want %b", merged, got, want)
		}
		if r := anyRange.Draw(t, "probe"); r.Len() > 0 && Overlaps(merged, r) != (want&bitsOf(r) != 0) {
			t.Fatalf("wrong result of Overlaps(%v, %v)", merged, r)
		}
	})
}
