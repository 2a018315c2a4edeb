package wire

import (
	"bytes"
	"crypto/sha256"

	"github.com/argon-cluster/argon/internal/volume"
)

// Marker is the content of a sector whose data is lost. Reading such a sector fails, and overwriting it heals it.
//
// Because the mark is data, it is as atomic and as durable as any write, and survives every kind of copy. Each volume
// has its own Marker, so that a volume can store the replicas of another cluster. Clients cannot write it.
//
// The methods take buffers that consist of whole sectors.
type Marker [volume.SectorSize]byte

// NewMarker returns the Marker of a volume.
func NewMarker(volumeID string) *Marker {
	seed := sha256.Sum256([]byte("argon lost sector " + volumeID))
	return (*Marker)(bytes.Repeat(seed[:], volume.SectorSize/len(seed)))
}

func (m *Marker) starts(p []byte) bool { return p[0] == m[0] && bytes.HasPrefix(p, m[:]) }

// Fill marks every sector of p as lost.
func (m *Marker) Fill(p []byte) {
	for at := 0; at < len(p); at += len(m) {
		copy(p[at:], m[:])
	}
}

// Find returns the lost ranges in p, which holds the data at offset off. A nil Marker finds nothing.
func (m *Marker) Find(p []byte, off int64) (lost []volume.Range) {
	for at := 0; m != nil && at < len(p); at += len(m) {
		if start := off + int64(at); m.starts(p[at:]) {
			lost = append(lost, volume.Range{Start: start, End: start + volume.SectorSize})
		}
	}
	return volume.MergeRanges(lost)
}

// Patch replaces the lost sectors of p with those of another copy, and reports whether it has recovered any.
func (m *Marker) Patch(p, other []byte) (recovered bool) {
	for at := 0; at < len(p); at += len(m) {
		if m.starts(p[at:]) && !m.starts(other[at:]) {
			copy(p[at:at+len(m)], other[at:])
			recovered = true
		}
	}
	return recovered
}
