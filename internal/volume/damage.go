package volume

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// DamagedWithin returns the parts of a range of a volume's current content that its record lists as damaged.
func DamagedWithin(v *catalogv1.Volume, r Range) (parts []Range) {
	for _, d := range v.GetDamagedRanges() {
		overlap := Range{max(r.Start, int64(d.GetStart())), min(r.End, int64(d.GetEnd()))}
		if d.GetSnapshotId() == 0 && overlap.Len() > 0 {
			parts = append(parts, overlap)
		}
	}
	return parts
}

// Finding lists the lost parts of a range of a snapshot. Snapshot 0 is the volume's current content.
type Finding struct {
	Snapshot uint32
	Checked  Range
	Lost     []Range
}

// Changes reports whether the finding differs from a volume's record.
func (f *Finding) Changes(v *catalogv1.Volume) bool {
	same := func(a, b *argonv1.DamagedRange) bool { return proto.Equal(a, b) }
	return !slices.EqualFunc(f.AppliedTo(v), v.GetDamagedRanges(), same)
}

// AppliedTo returns a volume's damaged ranges after the finding, sorted by snapshot and offset.
func (f *Finding) AppliedTo(v *catalogv1.Volume) (list []*argonv1.DamagedRange) {
	ranges := map[uint32][]Range{f.Snapshot: slices.Clone(f.Lost)}
	for _, d := range record.DamagedRanges(v) {
		id, start, end := d.GetSnapshotId(), int64(d.GetStart()), int64(d.GetEnd())
		if id != f.Snapshot {
			ranges[id] = append(ranges[id], Range{Start: start, End: end})
			continue
		}
		before := Range{Start: start, End: min(end, f.Checked.Start)}
		after := Range{Start: max(start, f.Checked.End), End: end}
		ranges[id] = append(ranges[id], before, after)
	}
	for _, id := range slices.Sorted(maps.Keys(ranges)) {
		for _, r := range MergeRanges(ranges[id]) {
			list = append(list, &argonv1.DamagedRange{SnapshotId: id, Start: uint64(r.Start), End: uint64(r.End)})
		}
	}
	return list[:min(len(list), record.MaxDamagedRanges)]
}
