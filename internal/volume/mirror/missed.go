package mirror

import (
	"slices"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// maxMissedRanges bounds the memory of a missedLog.
const maxMissedRanges = 1 << 13

// missedLog lists the ranges in which a replica that has left the in-sync set may be stale. Elsewhere, its data can
// repair the in-sync replicas. A matching checksum would not prove that, because a disk can lose the write of a checksum.
//
// The zero value means that the replica may be stale anywhere.
type missedLog struct {
	// incarnation is the one with which the replica left the set.
	incarnation uint64
	ranges      []volume.Range
}

// startMissedLog is called when a replica starts to leave the in-sync set.
func (c *Core) startMissedLog(p *peer) {
	p.missed = missedLog{}
	if i := slices.IndexFunc(c.set, func(m Member) bool { return m.ID == p.id }); i >= 0 {
		p.missed.incarnation = c.set[i].Incarnation
	}
}

// logMissed adds a completed operation to the logs. After a failover, a read counts too, because it may have returned an
// unacknowledged write that only the source has.
func (c *Core) logMissed(o *op) {
	if !o.changes() && c.cfg.Clean {
		return
	}
	for _, p := range c.peers {
		if p.role != member && p.missed.incarnation != 0 {
			p.missed.add(volume.Range{Start: o.off, End: o.off + o.len})
		}
	}
}

func (l *missedLog) add(r volume.Range) {
	if l.ranges = append(l.ranges, r); len(l.ranges) < 2*maxMissedRanges {
		return
	}
	if l.ranges = volume.MergeRanges(l.ranges); len(l.ranges) > maxMissedRanges {
		*l = missedLog{}
	}
}

// hideStale marks the sectors that may be stale as lost. data is the replica's content at offset off.
func (p *peer) hideStale(marker *wire.Marker, data []byte, off int64) {
	if p.missed.incarnation != p.info.Incarnation {
		marker.Fill(data)
	}
	for _, r := range p.missed.ranges {
		if start, end := max(r.Start-off, 0), min(r.End-off, int64(len(data))); start < end {
			marker.Fill(data[start:end])
		}
	}
}
