package rbd

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/volume"
)

func TestDecodeExtents(t *testing.T) {
	const limit = 8
	rapid.Check(t, func(t *rapid.T) {
		var extents []volume.Range
		var items []string
		for _, start := range rapid.SliceOfN(rapid.Int64Range(0, 1<<12), 0, 5*limit).Draw(t, "sectors") {
			r := volume.Range{Start: start * volume.SectorSize, End: (start + 1) * volume.SectorSize}
			extents = append(extents, r)
			items = append(items, fmt.Sprintf(`{"offset":%d,"length":%d,"exists":"true"}`, r.Start, r.Len()))
		}
		output := "[" + strings.Join(items, ",") + "]"
		got, err := decodeExtents(json.NewDecoder(strings.NewReader(output)), limit)
		if err != nil || len(got) > limit {
			t.Fatalf("got %d ranges and %v", len(got), err)
		}
		for _, r := range extents {
			if !volume.Overlaps(got, r) {
				t.Fatalf("%v is not in %v", r, got)
			}
		}
		if len(extents) <= limit && !slices.Equal(got, volume.MergeRanges(extents)) {
			t.Fatalf("got %v for the few extents %v", got, items)
		}
		if _, err := decodeExtents(json.NewDecoder(strings.NewReader(output[:len(output)-1])), limit); err == nil {
			t.Fatal("truncated output was accepted")
		}
	})
}
