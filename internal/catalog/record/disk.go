package record

import (
	"cmp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// MainDisk is the name of the disk in a server's directory. Every server has it.
const MainDisk = "main"

// DiskName is what a disk is called on its server.
func DiskName(d *argonv1.Disk) string { return cmp.Or(d.GetName(), MainDisk) }

// DiskOf is the name of the disk that a replica lies on.
func DiskOf(r *argonv1.Replica) string { return cmp.Or(r.GetDisk(), MainDisk) }

// SameDisk reports whether two replicas lie on one.
func SameDisk(a, b *argonv1.Replica) bool {
	return a.GetServerId() == b.GetServerId() && DiskOf(a) == DiskOf(b)
}

// AwaitsDisk reports whether a replica's server has yet to choose one for it.
func AwaitsDisk(r *argonv1.Replica) bool {
	return r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING && r.GetDisk() == ""
}

// AnyDisk reports whether a server has a disk that is so. One that has told of none has a main disk, which is nil.
func AnyDisk(s *argonv1.Server, is func(*argonv1.Disk) bool) bool {
	return len(s.GetDisks()) == 0 && is(nil) || slices.ContainsFunc(s.GetDisks(), is)
}

// Disk finds one by its name; nil if there is none.
func Disk(s *argonv1.Server, name string) *argonv1.Disk {
	for _, d := range s.GetDisks() {
		if DiskName(d) == name {
			return d
		}
	}
	return nil
}

// DiskUsage is what was measured of a disk; nil if nothing was.
func DiskUsage(u *argonv1.Usage, name string) *argonv1.DiskUsage {
	for _, d := range u.GetDisks() {
		if d.GetName() == name {
			return d
		}
	}
	return nil
}

// Space is what a server has for replicas, of its disks as they were measured: those that work and are not given up.
// If there is none it is the main one's, beside which its images lie.
func Space(s *argonv1.Server, measured []*argonv1.DiskUsage) (free, total uint64) {
	for _, u := range measured {
		if Takes(Disk(s, u.GetName()), nil) {
			free, total = free+u.GetFreeBytes(), total+u.GetTotalBytes()
		}
	}
	if total == 0 {
		main := DiskUsage(&argonv1.Usage{Disks: measured}, MainDisk)
		return main.GetFreeBytes(), main.GetTotalBytes()
	}
	return free, total
}

// DaysLeft is in how many a disk is full if it goes on as it did; ok: it becomes fuller.
func DaysLeft(u *argonv1.DiskUsage) (days uint64, ok bool) {
	return u.GetFreeBytes() / max(1, u.GetDailyBytes()), u.GetDailyBytes() > 0
}

// DescribeDisk names a disk for a person who may have to pull it.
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

// BadDisk is the first disk of a server that is not used; nil: it uses all of them.
func BadDisk(s *argonv1.Server) *argonv1.Disk {
	for _, d := range s.GetDisks() {
		if d.GetProblem() != "" {
			return d
		}
	}
	return nil
}

// Works reports whether a disk has no problem.
func Works(d *argonv1.Disk) bool { return d.GetProblem() == "" }

// Takes reports whether new replicas that are to lie so may be put on a disk, if it has room.
func Takes(d *argonv1.Disk, want *argonv1.Storage) bool {
	return Works(d) && !d.GetLeaving() && (want.GetClass() == "" || want.GetClass() == d.GetClass())
}

// RoleLabel is a server label that a volume can require. Every server with the vote role counts as
// having it with the value VoteRole, and no other server does.
const RoleLabel, VoteRole = "argon.role", "vote"

// MayHold reports whether a server has the labels that replicas ask for.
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

// lies reports whether a replica lies on a disk of its server that is so, or still can.
func lies(s *argonv1.Server, r *argonv1.Replica, is func(*argonv1.Disk) bool) bool {
	return AnyDisk(s, func(d *argonv1.Disk) bool { return (AwaitsDisk(r) || DiskName(d) == DiskOf(r)) && is(d) })
}

// OnBadDisk reports whether a replica's disk has a problem, or is gone. s is its server.
func OnBadDisk(s *argonv1.Server, r *argonv1.Replica) bool { return !lies(s, r, Works) }

// Misplaced reports whether a replica has to leave its disk: that is bad, is emptied or is of another class, or
// its server s lacks a label.
func Misplaced(s *argonv1.Server, v *argonv1.Volume, r *argonv1.Replica) bool {
	if OnlyInParent(v) {
		return OnBadDisk(s, r)
	}
	return !MayStay(s, v, r)
}

// MayStay reports whether a replica lies where its volume is to lie in the end.
func MayStay(s *argonv1.Server, v *argonv1.Volume, r *argonv1.Replica) bool {
	return MayHold(s, v.GetStorage()) && lies(s, r, func(d *argonv1.Disk) bool { return Takes(d, v.GetStorage()) })
}

// OnlyInParent reports whether a volume is a clone that has no replica yet. The first ones can only be made on the
// disks that have its snapshot, wherever it is to lie.
func OnlyInParent(v *argonv1.Volume) bool {
	return v.GetEpoch() == 0 && v.GetBase().GetVolumeId() != "" && !AnyInSync(v)
}
