package record

import (
	"cmp"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MainDisk is the name of the disk that holds a server's data directory. Every server has one.
const MainDisk = "main"

// DiskName returns a disk's name on its server.
func DiskName(d *argonv1.Disk) string { return cmp.Or(d.GetName(), MainDisk) }

// DiskOf returns the name of the disk that holds a replica.
func DiskOf(r *argonv1.Replica) string { return cmp.Or(r.GetDisk(), MainDisk) }

// SameDisk reports whether two replicas are on the same disk.
func SameDisk(a, b *argonv1.Replica) bool {
	return a.GetServerId() == b.GetServerId() && DiskOf(a) == DiskOf(b)
}

// AwaitsDisk reports whether a replica's server has yet to choose a disk for it.
func AwaitsDisk(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING && r.GetDisk() == ""
}

// AnyDisk reports whether any of a server's disks satisfies the predicate. A server that has
// reported no disks has only a main disk, which is passed as nil.
func AnyDisk(s *argonv1.Server, is func(*argonv1.Disk) bool) bool {
	return len(s.GetDisks()) == 0 && is(nil) || slices.ContainsFunc(s.GetDisks(), is)
}

// Disk returns a server's disk by name, or nil if there is none.
func Disk(s *argonv1.Server, name string) *argonv1.Disk {
	for _, d := range s.GetDisks() {
		if DiskName(d) == name {
			return d
		}
	}
	return nil
}

// DiskUsage returns a disk's measured usage, or nil if it has not been measured.
func DiskUsage(u *argonv1.Usage, name string) *argonv1.DiskUsage {
	for _, d := range u.GetDisks() {
		if d.GetName() == name {
			return d
		}
	}
	return nil
}

// Space returns the measured space that a server has for replicas. It sums the space of the
// server's healthy disks, except for disks that are being removed. If no disk qualifies, it returns
// the space of the main disk, because that disk also holds the server's images.
func Space(s *argonv1.Server, measured []*argonv1.DiskUsage) (free, total uint64) {
	for _, u := range measured {
		if AcceptsReplicas(Disk(s, u.GetName()), nil) {
			free, total = free+u.GetFreeBytes(), total+u.GetTotalBytes()
		}
	}
	if total == 0 {
		main := DiskUsage(&argonv1.Usage{Disks: measured}, MainDisk)
		return main.GetFreeBytes(), main.GetTotalBytes()
	}
	return free, total
}

// DaysLeft returns the number of days until a disk is full at its current growth rate. ok is false
// if its usage is not growing.
func DaysLeft(u *argonv1.DiskUsage) (days uint64, ok bool) {
	return u.GetFreeBytes() / max(1, u.GetDailyBytes()), u.GetDailyBytes() > 0
}

// DescribeDisk identifies a disk for an operator who may have to replace it.
func DescribeDisk(d *argonv1.Disk) string {
	text := "the disk at " + d.GetPath()
	if d.GetName() != "" {
		text = "disk " + d.GetName()
	}
	if d.GetHardware() != "" {
		text += " (" + d.GetHardware() + ")"
	}
	return text
}

// BadDisk returns a server's first unusable disk, or nil if all are usable.
func BadDisk(s *argonv1.Server) *argonv1.Disk {
	for _, d := range s.GetDisks() {
		if d.GetProblem() != "" {
			return d
		}
	}
	return nil
}

// DiskHealthy reports whether a disk has no problem.
func DiskHealthy(d *argonv1.Disk) bool { return d.GetProblem() == "" }

// AcceptsReplicas reports whether new replicas with the given storage requirements may be placed on
// a disk, space permitting.
func AcceptsReplicas(d *argonv1.Disk, want *argonv1.Storage) bool {
	return DiskHealthy(d) && !d.GetLeaving() && (want.GetClass() == "" || want.GetClass() == d.GetClass()) &&
		(!want.GetEncrypted() || d.GetEncrypted())
}

// RoleLabel is a built-in server label that a volume can require. Every server with the vote role
// implicitly has this label, set to VoteRole. Other servers never have the label.
const RoleLabel, VoteRole = "argon.role", "vote"

// MayHold reports whether a server has the labels that the storage requirements specify.
func MayHold(s *argonv1.Server, want *argonv1.Storage) bool {
	for key, value := range want.GetServerLabels() {
		has, ok := s.GetMeta().GetLabels()[key]
		if key == RoleLabel {
			has, ok = VoteRole, HasRole(s, RoleVote)
		}
		if !ok || has != value {
			return false
		}
	}
	return true
}

// onMatchingDisk reports whether a replica's disk satisfies the predicate. If the replica has no
// disk yet, it reports whether any disk of the replica's server satisfies the predicate.
func onMatchingDisk(s *argonv1.Server, r *argonv1.Replica, is func(*argonv1.Disk) bool) bool {
	return AnyDisk(s, func(d *argonv1.Disk) bool { return (AwaitsDisk(r) || DiskName(d) == DiskOf(r)) && is(d) })
}

// OnBadDisk reports whether a replica's disk has a problem or is missing. s is the replica's
// server.
func OnBadDisk(s *argonv1.Server, r *argonv1.Replica) bool { return !onMatchingDisk(s, r, DiskHealthy) }

// ReasonMissing is the reason of a replica that stays in the in-sync set although its server cannot open it.
const ReasonMissing = "its files are missing or damaged"

// Missing reports whether a replica has ReasonMissing.
func Missing(r *argonv1.Replica) bool { return r.GetReason() == ReasonMissing }

// Unreadable reports whether a replica cannot serve data even if its server s is alive. Such a replica adds no
// redundancy, so it must not justify the deletion of another replica (D2).
func Unreadable(s *argonv1.Server, r *argonv1.Replica) bool { return OnBadDisk(s, r) || Missing(r) }

// Misplaced reports whether a replica must leave its disk because the disk is bad, being evacuated
// or unsuitable, or because its server s lacks a required label.
func Misplaced(s *argonv1.Server, v *catalogv1.Volume, r *argonv1.Replica) bool {
	if OnlyInParent(v) {
		return OnBadDisk(s, r)
	}
	return !MayStay(s, v, r)
}

// MayStay reports whether a replica's location satisfies its volume's storage requirements.
func MayStay(s *argonv1.Server, v *catalogv1.Volume, r *argonv1.Replica) bool {
	return MayHold(s, v.GetStorage()) && onMatchingDisk(s, r, func(d *argonv1.Disk) bool { return AcceptsReplicas(d, v.GetStorage()) })
}

// OnlyInParent reports whether a volume is a clone that has no replica yet. Such a clone's first
// replicas can be created only on disks that hold its base snapshot, regardless of the clone's
// storage requirements.
func OnlyInParent(v *catalogv1.Volume) bool {
	return v.GetEpoch() == 0 && v.GetBase().GetVolumeId() != "" && !AnyInSync(v)
}

// These are the values of Disk.problem for which the API suggests remedies.
const (
	// DiskNotFound is the value of Disk.problem when the catalog lists a disk but the server cannot
	// find the disk.
	DiskNotFound = "not found"
	// DiskLocked is the value of Disk.problem when the cluster has no valid key for an encrypted disk.
	DiskLocked = "locked, because the cluster has no valid key: rotate the key with the disk's recovery key"
	// DiskAdopted is the value of Disk.problem when a disk's on-disk label names another server.
	DiskAdopted = "another server has adopted the disk"
)
