package restore

import (
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/volume"
)

// Limits of the fields that a primary writes to a volume's record.
const (
	MaxFilledBytes  = 4 << 10
	MaxProblemBytes = 1 << 10
	MaxLostRanges   = 64
)

const (
	chunkSize = 1 << 20
	// windowSize is the range of one call to Source.Map. It is a multiple of every segment size.
	windowSize = 4 << 30
)

// layout divides a blob into the segments of VolumeRestore.filled. It is part of the catalog's format.
type layout struct{ size, segmentSize int64 }

func layoutOf(r *argonv1.VolumeRestore) layout {
	l := layout{size: int64(min(r.GetBlob().GetSizeBytes(), volume.MaxSize)), segmentSize: chunkSize}
	for l.size > l.segmentSize*8*MaxFilledBytes {
		l.segmentSize *= 2
	}
	return l
}

// units yields the blob's aligned parts of the given size that overlap r.
func (l layout) units(r volume.Range, size int64) iter.Seq[volume.Range] {
	return func(yield func(volume.Range) bool) {
		end := min(r.End, l.size)
		for off := r.Start / size * size; r.Start < end && off < end; off += size {
			if !yield(volume.Range{Start: off, End: min(off+size, l.size)}) {
				return
			}
		}
	}
}

// widen extends a range to whole segments.
func (l layout) widen(r volume.Range) volume.Range {
	return volume.Range{Start: r.Start / l.segmentSize * l.segmentSize, End: roundUp(r.End, l.segmentSize)}
}

// covers reports whether the bitmap lists every segment that overlaps r.
func (l layout) covers(segments bitmap, r volume.Range) bool {
	for s := range l.units(r, l.segmentSize) {
		if !segments.has(s.Start / l.segmentSize) {
			return false
		}
	}
	return true
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

func intersect(a, b volume.Range) volume.Range {
	return volume.Range{Start: max(a.Start, b.Start), End: min(a.End, b.End)}
}

// bitmap starts with the lowest bit of its first byte. Bits beyond its end are clear.
type bitmap []byte

func (b bitmap) has(i int64) bool { return i/8 < int64(len(b)) && b[i/8]&(1<<(i%8)) != 0 }

func (b *bitmap) set(i int64) {
	*b = append(*b, make([]byte, max(0, int(i/8)+1-len(*b)))...)
	(*b)[i/8] |= 1 << (i % 8)
}

// update is the progress to write to a volume's record.
type update struct {
	filled            bitmap
	doneBytes         uint64
	lost              []volume.Range
	problem           string
	damaged, complete bool
}

func (u update) apply(v *catalogv1.Volume) {
	r := v.GetRestore()
	r.Filled, r.DoneBytes, r.Problem, r.Damaged = u.filled, min(u.doneBytes, r.GetBlob().GetDataBytes()), u.problem, u.damaged
	v.LostRanges = nil
	for _, lost := range u.lost {
		v.LostRanges = append(v.LostRanges, &argonv1.ByteRange{Start: uint64(lost.Start), End: uint64(lost.End)})
	}
	if u.complete {
		v.Restore = nil
	}
}

// Abort ends the restore in a record that may be outdated, and lists the unfilled segments as lost. The
// restore must not resume, because clients may have written to those segments.
func Abort(v *catalogv1.Volume) {
	p := newProgress(v)
	for s := range p.units(volume.Range{End: p.size}, p.segmentSize) {
		if !p.isFilled(s) {
			p.lost = addLost(p.lost, s)
		}
	}
	update{lost: p.lost, complete: true}.apply(v)
}

// addLost adds a range to a list. If the list is full, the two closest ranges are joined.
func addLost(lost []volume.Range, r volume.Range) []volume.Range {
	if lost = volume.MergeRanges(append(lost, r)); len(lost) <= MaxLostRanges {
		return lost
	}
	closest := 0
	for i := range len(lost) - 1 {
		if lost[i+1].Start-lost[i].End < lost[closest+1].Start-lost[closest].End {
			closest = i
		}
	}
	lost[closest].End = lost[closest+1].End
	return slices.Delete(lost, closest+1, closest+2)
}

// describe makes an error, which may quote a hostile target, fit for a record.
func describe(err error) string {
	return fieldlimit.TruncateTo(err.Error(), MaxProblemBytes)
}
