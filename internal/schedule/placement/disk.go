package placement

import (
	"iter"
	"math"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file chooses among the disks of one server. The leader chooses the server, and the server
// chooses the disk (docs/decisions/0061).

// hasFreeSpace reports whether a disk has the given number of bytes free in addition to its
// reserve. A disk without usage data is assumed to be new.
func hasFreeSpace(u *argonv1.DiskUsage, need uint64) bool {
	return u == nil || saturatingSub(u.GetFreeBytes(), Reserve(u.GetTotalBytes())) >= need
}

// Disks tracks the usage of a server's disks while disks are chosen for several replicas.
type Disks struct {
	st     *catalog.State
	server *argonv1.Server
	usage  *argonv1.Usage
	// provisioned is the total size that the replicas may grow to, and incoming is the data still
	// to be copied to them. Both are in bytes, by disk name.
	provisioned, incoming map[string]uint64
}

// DisksOf returns the current usage of a server's disks. usage may be newer than the usage in st.
func DisksOf(st *catalog.State, s *argonv1.Server, usage *argonv1.Usage) *Disks {
	d := &Disks{st: st, server: s, usage: usage, provisioned: map[string]uint64{}, incoming: map[string]uint64{}}
	for v, r := range ReplicasOn(st, s.GetMeta().GetId()) {
		if !record.AwaitsDisk(r) {
			d.provisioned[record.DiskOf(r)] += v.GetSizeBytes()
			d.incoming[record.DiskOf(r)] += remainingCopyBytes(st, v, r)
		}
	}
	return d
}

// ReplicasOn yields a server's replicas with their volumes.
func ReplicasOn(st *catalog.State, serverID string) iter.Seq2[*catalogv1.Volume, *argonv1.Replica] {
	return func(yield func(*catalogv1.Volume, *argonv1.Replica) bool) {
		for v := range st.VolumesOn(serverID) {
			for _, r := range v.GetReplicas() {
				if r.GetServerId() == serverID && !yield(v, r) {
					return
				}
			}
		}
	}
}

// Choose returns the disk for a new replica and accounts for the replica there. It returns "" if no
// disk is eligible. A clone goes to the disk that has its snapshot. Any other replica goes to the
// disk with the lowest combination of used space, provisioned space and I/O load.
func (d *Disks) Choose(v *catalogv1.Volume) (name string) {
	defer func() {
		d.provisioned[name] += v.GetSizeBytes()
		d.incoming[name] += CopyBytes(d.st, v)
	}()
	if !driver.ForStore(driver.ReplicaEngine(v)).DataDisks {
		return record.MainDisk
	}
	least := math.Inf(1)
	for _, disk := range d.server.GetDisks() {
		it, takes := record.DiskName(disk), record.AcceptsReplicas(disk, v.GetStorage())
		if (takes || record.DiskHealthy(disk) && record.OnlyInParent(v)) && lineage.HasParent(d.st, v, d.server.GetMeta().GetId(), it) {
			return it
		}
		if load := d.load(it, v); takes && load < least {
			name, least = it, load
		}
	}
	return name
}

// load scores a disk; lower is better. A disk that is always busy counts as 25% fuller.
func (d *Disks) load(name string, v *catalogv1.Volume) float64 {
	u := record.DiskUsage(d.usage, name)
	if u == nil || !hasFreeSpace(u, d.incoming[name]+max(minReplicaBytes, CopyBytes(d.st, v))) {
		return math.MaxFloat32
	}
	return fill(u, 0) + float64(d.provisioned[name]+v.GetSizeBytes())/float64(max(1, u.GetTotalBytes())) + float64(u.GetBusyPercent())/400
}

// fill returns the fraction of a disk that would be in use after adding the given number of bytes.
func fill(u *argonv1.DiskUsage, more uint64) float64 {
	return float64(saturatingSub(u.GetTotalBytes(), u.GetFreeBytes())+more) / float64(max(1, u.GetTotalBytes()))
}

// diskImbalanceThreshold is the tolerated difference in used fraction between two disks of the same
// class.
const diskImbalanceThreshold = 0.15

// DiskMove is the move of a replica to another disk of the same server.
type DiskMove struct {
	Volume  *catalogv1.Volume
	Replica *argonv1.Replica
	To      string
}

// NextDiskMove returns the replica move that best balances a server's disks. The move's Volume is
// nil if the disks cannot be balanced further. After the move, the target disk is emptier than the
// source disk was before it, so replicas never move back. The boolean result is false if no
// decision is possible yet, because a replica on the server is changing state or has no usage data.
func NextDiskMove(st *catalog.State, serverID string) (best DiskMove, known bool) {
	s, usage := st.Servers.Get(serverID), st.Usage.Get(serverID)
	var gain float64
	count := 0
	for v, r := range ReplicasOn(st, serverID) {
		measured := ReplicaUsage(st, v, r)
		if count++; measured == nil || !record.InSync(r) || r.GetMoving() {
			return DiskMove{}, false
		}
		from, bytes := record.DiskUsage(usage, record.DiskOf(r)), measured.GetUsedBytes()
		if bytes < minReplicaBytes || !driver.Of(v).DataDisks || v.GetBase().GetVolumeId() != "" ||
			lineage.ParentNeeded(st, v.GetMeta().GetId(), r) {
			continue
		}
		for _, d := range s.GetDisks() {
			to := record.DiskUsage(usage, record.DiskName(d))
			if to == nil || !record.AcceptsReplicas(d, v.GetStorage()) ||
				d.GetClass() != record.Disk(s, record.DiskOf(r)).GetClass() || !hasFreeSpace(to, bytes) {
				continue
			}
			room := fill(from, 0) - fill(to, bytes)
			g := min(room, fill(from, bytes)-fill(from, 0))
			if fill(from, 0)-fill(to, 0) > diskImbalanceThreshold && room > diskImbalanceThreshold/2 && g > gain {
				best, gain = DiskMove{v, r, record.DiskName(d)}, g
			}
		}
	}
	if count != len(usage.GetReplicas()) {
		return DiskMove{}, false
	}
	return best, true
}
