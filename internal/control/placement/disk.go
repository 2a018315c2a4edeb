package placement

import (
	"iter"
	"math"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file chooses among the disks of one server. The leader chooses the server, and that the disk
// (docs/decisions/0061).

// hasRoom reports whether a disk has so many bytes beyond its reserve. One that was not measured yet is new.
func hasRoom(u *argonv1.DiskUsage, need uint64) bool {
	return u == nil || less(u.GetFreeBytes(), Reserve(u.GetTotalBytes())) >= need
}

// Disks is what lies on those of a server, while disks are chosen for several replicas.
type Disks struct {
	st     *catalog.State
	server *argonv1.Server
	usage  *argonv1.Usage
	// promised is what replicas may grow to, coming what is still to be copied to them; in bytes, by disk.
	promised, coming map[string]uint64
}

// DisksOf counts what is there. usage may be newer than the state's.
func DisksOf(st *catalog.State, s *argonv1.Server, usage *argonv1.Usage) *Disks {
	d := &Disks{st: st, server: s, usage: usage, promised: map[string]uint64{}, coming: map[string]uint64{}}
	for v, r := range ReplicasOn(st, s.GetMeta().GetId()) {
		if !record.AwaitsDisk(r) {
			d.promised[record.DiskOf(r)] += v.GetSizeBytes()
			d.coming[record.DiskOf(r)] += toCome(st, v, r)
		}
	}
	return d
}

// ReplicasOn are those of a server, with their volumes.
func ReplicasOn(st *catalog.State, serverID string) iter.Seq2[*argonv1.Volume, *argonv1.Replica] {
	return func(yield func(*argonv1.Volume, *argonv1.Replica) bool) {
		for v := range st.VolumesOn(serverID) {
			for _, r := range v.GetReplicas() {
				if r.GetServerId() == serverID && !yield(v, r) {
					return
				}
			}
		}
	}
}

// Choose names the disk for a new replica, and counts it there; empty if none may have it. A clone goes to the
// disk that has its snapshot. Any other goes to the one with the least of what is used, promised and busy.
func (d *Disks) Choose(v *argonv1.Volume) (name string) {
	defer func() {
		d.promised[name] += v.GetSizeBytes()
		d.coming[name] += CopyBytes(d.st, v)
	}()
	if !driver.Of(v).DataDisks {
		return record.MainDisk
	}
	least := math.Inf(1)
	for _, disk := range d.server.GetDisks() {
		it, takes := record.DiskName(disk), record.Takes(disk, v.GetStorage())
		if (takes || record.Works(disk) && record.OnlyInParent(v)) && HasParent(d.st, v, d.server.GetMeta().GetId(), it) {
			return it
		}
		if load := d.load(it, v); takes && load < least {
			name, least = it, load
		}
	}
	return name
}

// load is what speaks against a disk. One that is always busy counts as a quarter fuller.
func (d *Disks) load(name string, v *argonv1.Volume) float64 {
	u := record.DiskUsage(d.usage, name)
	if u == nil || !hasRoom(u, d.coming[name]+max(leastRoom, CopyBytes(d.st, v))) {
		return math.MaxFloat32
	}
	return fill(u, 0) + float64(d.promised[name]+v.GetSizeBytes())/float64(max(1, u.GetTotalBytes())) + float64(u.GetBusyPercent())/400
}

// fill is the part of a disk that would be used with so many bytes more.
func fill(u *argonv1.DiskUsage, more uint64) float64 {
	return float64(less(u.GetTotalBytes(), u.GetFreeBytes())+more) / float64(max(1, u.GetTotalBytes()))
}

// HasParent reports whether a disk has the snapshot that a volume is a clone of.
func HasParent(st *catalog.State, v *argonv1.Volume, serverID, disk string) bool {
	parent := st.Volumes.Get(v.GetBase().GetVolumeId())
	have := record.Snapshot(parent, v.GetBase().GetSnapshotId()).GetReplicaIds()
	return slices.ContainsFunc(parent.GetReplicas(), func(r *argonv1.Replica) bool {
		return r.GetServerId() == serverID && record.DiskOf(r) == disk && !record.BeingRemoved(r) && slices.Contains(have, r.GetId())
	})
}

// unevenBy is by how much of itself a disk may be fuller than another of its class.
const unevenBy = 0.15

// Shift is a replica's move to another disk of its server.
type Shift struct {
	Volume  *argonv1.Volume
	Replica *argonv1.Replica
	To      string
}

// NextShift is what evens a server's disks most; it has no Volume if they are as even as they get. The disk that
// a replica goes to stays emptier than the other was, so nothing ever comes back. known is false while something
// there is under way or not measured.
func NextShift(st *catalog.State, serverID string) (best Shift, known bool) {
	s, usage := st.Servers.Get(serverID), st.Usage.Get(serverID)
	var gain float64
	count := 0
	for v, r := range ReplicasOn(st, serverID) {
		measured := ReplicaUsage(st, v, r)
		if count++; measured == nil || !record.InSync(r) || r.GetMoving() {
			return Shift{}, false
		}
		from, bytes := record.DiskUsage(usage, record.DiskOf(r)), measured.GetUsedBytes()
		if bytes < leastRoom || !driver.Of(v).DataDisks || v.GetBase().GetVolumeId() != "" || ParentNeeded(st, v.GetMeta().GetId(), r) {
			continue
		}
		for _, d := range s.GetDisks() {
			to := record.DiskUsage(usage, record.DiskName(d))
			if to == nil || !record.Takes(d, v.GetStorage()) || d.GetClass() != record.Disk(s, record.DiskOf(r)).GetClass() || !hasRoom(to, bytes) {
				continue
			}
			room := fill(from, 0) - fill(to, bytes)
			if g := min(room, fill(from, bytes)-fill(from, 0)); fill(from, 0)-fill(to, 0) > unevenBy && room > unevenBy/2 && g > gain {
				best, gain = Shift{v, r, record.DiskName(d)}, g
			}
		}
	}
	if count != len(usage.GetReplicas()) {
		return Shift{}, false
	}
	return best, true
}
