// Package lineage answers questions about the bases of volumes: which volumes are clones of an
// image or a snapshot, and which servers and disks must therefore keep that base. A replica reads
// the data that it does not hold itself from its volume's base, on the same server.
//
// All functions are pure functions of catalog records.
package lineage

import (
	"cmp"
	"iter"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// OnImage returns the volumes that are based on an image, sorted by name. It excludes volumes that
// are being removed.
func OnImage(st *catalog.State, imageID string) []*catalogv1.Volume {
	return based(st.ClonesOfImage(imageID), func(*argonv1.Base) bool { return true })
}

// Clones returns the volumes that are based on a snapshot of another volume, sorted by name. A
// snapshotID of 0 matches any snapshot. It excludes volumes that are being removed.
func Clones(st *catalog.State, volumeID string, snapshotID uint32) []*catalogv1.Volume {
	return based(st.ClonesOfVolume(volumeID), func(b *argonv1.Base) bool {
		return snapshotID == 0 || b.GetSnapshotId() == snapshotID
	})
}

func based(clones iter.Seq[*catalogv1.Volume], on func(*argonv1.Base) bool) []*catalogv1.Volume {
	var found []*catalogv1.Volume
	for v := range clones {
		if !v.GetRemoving() && on(v.GetBase()) {
			found = append(found, v)
		}
	}
	slices.SortFunc(found, func(a, b *catalogv1.Volume) int { return cmp.Compare(a.GetMeta().GetName(), b.GetMeta().GetName()) })
	return found
}

// ImageInUse reports whether a replica on a server reads from an image or will be created from it.
// If so, the server must keep its copy of the image.
func ImageInUse(st *catalog.State, imageID, serverID string) bool {
	return slices.ContainsFunc(OnImage(st, imageID), func(v *catalogv1.Volume) bool { return record.ReadsBase(v, serverID) })
}

// ParentNeeded reports whether the parent replica must stay because a clone needs it. A clone needs
// the parent replica if the clone has a replica on the same disk that reads from the parent or may
// be created from the parent.
func ParentNeeded(st *catalog.State, volumeID string, parent *argonv1.Replica) bool {
	return slices.ContainsFunc(Clones(st, volumeID, 0), func(v *catalogv1.Volume) bool {
		return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool { return reads(v, r, parent) })
	})
}

func reads(clone *catalogv1.Volume, r, parent *argonv1.Replica) bool {
	return record.NeedsBase(clone, r) && (record.SameDisk(r, parent) || record.AwaitsDisk(r) && r.GetServerId() == parent.GetServerId())
}

// HeldBy returns the clones that prevent the parent argument, a misplaced replica, from moving off
// its disk. A clone prevents the move if one of the clone's replicas reads from parent and is
// allowed to stay on parent's disk. A clone that is being flattened does not prevent the move.
func HeldBy(st *catalog.State, v *catalogv1.Volume, parent *argonv1.Replica) []*catalogv1.Volume {
	s := st.Servers.Get(parent.GetServerId())
	if len(v.GetSnapshots()) == 0 || record.BeingRemoved(parent) || !record.Misplaced(s, v, parent) {
		return nil
	}
	return slices.DeleteFunc(Clones(st, v.GetMeta().GetId(), 0), func(clone *catalogv1.Volume) bool {
		return clone.GetBase().GetFlattening() || !slices.ContainsFunc(clone.GetReplicas(), func(r *argonv1.Replica) bool {
			return reads(clone, r, parent) && record.MayStay(s, clone, r)
		})
	})
}

// PendingBaseServers returns the servers that are still fetching a volume's base image.
func PendingBaseServers(st *catalog.State, v *catalogv1.Volume) []string {
	return imageServers(st, v, false)
}

// imageServers returns the servers whose copy of a volume's base image is ready, or is not.
func imageServers(st *catalog.State, v *catalogv1.Volume, ready bool) (ids []string) {
	for _, c := range st.Images.Get(v.GetBase().GetImageId()).GetCopies() {
		if c.GetReady() == ready {
			ids = append(ids, c.GetServerId())
		}
	}
	return ids
}

// ImageUsers returns the servers that have, or will have, replicas based on an image.
func ImageUsers(st *catalog.State, imageID string) []string {
	var ids []string
	for _, v := range OnImage(st, imageID) {
		for _, r := range v.GetReplicas() {
			if record.ReadsBase(v, r.GetServerId()) && !slices.Contains(ids, r.GetServerId()) {
				ids = append(ids, r.GetServerId())
			}
		}
	}
	return ids
}

// BaseServers returns the servers that have a volume's base. A new replica on such a server does
// not need to copy the base.
func BaseServers(st *catalog.State, v *catalogv1.Volume) []string {
	if id := v.GetBase().GetVolumeId(); id != "" {
		parent := st.Volumes.Get(id)
		return slices.DeleteFunc(record.SnapshotServers(parent, record.Snapshot(parent, v.GetBase().GetSnapshotId())),
			func(on string) bool {
				return !record.AnyDisk(st.Servers.Get(on), func(d *argonv1.Disk) bool {
					return record.DiskHealthy(d) && HasParent(st, v, on, record.DiskName(d))
				})
			})
	}
	return imageServers(st, v, true)
}

// HasParent reports whether a disk has the snapshot that a volume was cloned from.
func HasParent(st *catalog.State, v *catalogv1.Volume, serverID, disk string) bool {
	parent := st.Volumes.Get(v.GetBase().GetVolumeId())
	have := record.Snapshot(parent, v.GetBase().GetSnapshotId()).GetReplicaIds()
	return slices.ContainsFunc(parent.GetReplicas(), func(r *argonv1.Replica) bool {
		return r.GetServerId() == serverID && record.DiskOf(r) == disk && !record.BeingRemoved(r) && slices.Contains(have, r.GetId())
	})
}

// DescribeClones formats the names of the volumes followed by "is" or "are", for use at the start
// of a clause.
func DescribeClones(clones []*catalogv1.Volume) string {
	names := make([]string, len(clones))
	for i, v := range clones {
		names[i] = v.GetMeta().GetName()
	}
	if len(clones) == 1 {
		return describe.Names("volume", names) + " is"
	}
	return describe.Names("volume", names) + " are"
}
