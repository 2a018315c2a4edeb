package volumes

import (
	"cmp"
	"math"
	"slices"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume"
)

// RoundUpMiB rounds bytes up to a multiple of 1 MiB, the granularity of volume sizes.
func RoundUpMiB(bytes uint64) uint64 { return (bytes + resource.MiB - 1) / resource.MiB * resource.MiB }

// checkVolumeSize validates and returns the size of a volume. A size of zero defaults to the size
// of the source, rounded up to 1 MiB.
func checkVolumeSize(name string, size uint64, from cloneSource) (uint64, error) {
	smallest := RoundUpMiB(from.size)
	if size == 0 {
		size = smallest
	}
	if size < smallest {
		return 0, resource.Invalidf("volume %s: size %s is too small for %s (want at least %s)",
			name, humanize.IBytes(size), from.what, humanize.IBytes(smallest))
	}
	switch {
	case size == 0:
		return 0, resource.Invalidf("volume %s: a size, a source image or a source snapshot is required", name)
	case size%resource.MiB != 0:
		return 0, resource.Invalidf("volume %s: size of %d bytes is not a multiple of 1 MiB", name, size)
	case size > volume.MaxSize:
		return 0, resource.Invalidf("volume %s: size %s exceeds the maximum of %s",
			name, humanize.IBytes(size), humanize.IBytes(volume.MaxSize))
	}
	return size, nil
}

func CheckReplicas(name string, n uint32) (uint32, error) {
	if n == 0 {
		return resource.DefaultReplicas, nil
	}
	if n > resource.MaxReplicas {
		return 0, resource.Invalidf("volume %s: invalid replica count %d (want 1, 2 or 3)", name, n)
	}
	return n, nil
}

// CheckFree returns an error if the volume belongs to a workload or a checkpoint, or is being
// removed.
func CheckFree(st *catalog.State, v *catalogv1.Volume, what string) error {
	name := v.GetMeta().GetName()
	if v.GetRemoving() {
		return resource.Errorf(resource.ReasonBeingRemoved, "%s: %s is being removed", what, subject(v.GetMeta()))
	}
	if m := MachineUsing(st, v); m != nil {
		other := m.GetMeta().GetName()
		if record.IsFileServer(m.GetSpec()) {
			return resource.Errorf(resource.ReasonInUse, "%s: %s holds the files of share %s", what, subject(v.GetMeta()), other)
		}
		if record.IsInstance(m) {
			return resource.Errorf(resource.ReasonInUse,
				"%s: %s is used by %s: remove the app first, or update it without the volume",
				what, subject(v.GetMeta()), DescribeOwner(m))
		}
		if slices.Contains(m.GetRun().GetDetaching(), v.GetMeta().GetId()) {
			return resource.Errorf(resource.ReasonInUse,
				"%s: %s is being detached, and the guest of machine %s has not released it yet", what, subject(v.GetMeta()), other).
				Suggest(resource.Remedy(resource.ActionShow, "machine", other))
		}
		return resource.Errorf(resource.ReasonInUse, "%s: %s is a disk of machine %s", what, subject(v.GetMeta()), other).
			Suggest(resource.RemedyWith(resource.ActionDetachVolume, "machine", other, name),
				resource.Remedy(resource.ActionRemoveKeepingVolumes, "machine", other))
	}
	return cmp.Or(CheckNotInternal(st, v, what), checkNotReserved(st, v, what))
}

// checkNotReserved returns an error if an app would mount the volume in its next instance.
func checkNotReserved(st *catalog.State, v *catalogv1.Volume, what string) error {
	is := subject(v.GetMeta())
	users := appplan.Mounting(st.InProjectOf(v), is.Name)
	if len(users) == 0 {
		return nil
	}
	return resource.Errorf(resource.ReasonInUse,
		"%s: %s is used by %s %s: remove the %[3]s first, or update it without the volume",
		what, is, record.AppNoun(users[0]), users[0].GetMeta().GetName())
}

// CheckNotInternal returns an error if the volume is an internal one that stores a checkpoint's
// memory, or if a restore job has yet to hand it over.
func CheckNotInternal(st *catalog.State, v *catalogv1.Volume, what string) error {
	if id := v.GetBackupJobId(); id != "" {
		return resource.Errorf(resource.ReasonInUse, "%s: %s belongs to restore job %s: wait for the job, or cancel it",
			what, subject(v.GetMeta()), id)
	}
	if id := v.GetCheckpointId(); id != "" {
		return resource.Errorf(resource.ReasonInUse, "%s: %s holds the memory of checkpoint %s and is removed with it",
			what, subject(v.GetMeta()), cmp.Or(st.Checkpoints.Get(id).GetMeta().GetName(), id))
	}
	return nil
}

// checkRestored returns an error if a restore from a backup is still working on the volume.
func checkRestored(v *catalogv1.Volume, what string) error {
	if v.GetRestore() == nil && v.GetBackupJobId() == "" {
		return nil
	}
	name := v.GetMeta().GetName()
	return resource.Errorf(resource.ReasonBusy,
		"%s: %s is still being restored from a backup: wait for the restore to finish", what, subject(v.GetMeta())).
		Suggest(resource.Remedy(resource.ActionShow, "volume", name))
}

// CheckUnused is like CheckFree, but also returns an error if a client is connected to the volume.
func CheckUnused(st *catalog.State, v *catalogv1.Volume, what string) error {
	return cmp.Or(CheckFree(st, v, what), checkNotConnected(st, v, what))
}

func checkNotConnected(st *catalog.State, v *catalogv1.Volume, what string) error {
	if resource.IsConnected(st, v) {
		return resource.Errorf(resource.ReasonInUse,
			"%s: %s is in use by a connected client, an export or an import on server %s: end that use first",
			what, subject(v.GetMeta()), resource.ServerName(st, v.GetAttachment().GetServerId()))
	}
	return nil
}

// CheckIdle returns an error if the volume's data may be in use: by a connected client, or by a
// machine that is running, starting or suspended.
func CheckIdle(st *catalog.State, v *catalogv1.Volume, what string) error {
	if m := MachineUsing(st, v); m != nil && (record.Active(m) || record.ToSuspend(m)) {
		if record.IsFileServer(m.GetSpec()) {
			return resource.Errorf(resource.ReasonRunning,
				"%s: %s is serving volume %s: to restore files, create another share from a snapshot",
				what, DescribeOwner(m), v.GetMeta().GetName())
		}
		return resource.Errorf(resource.ReasonRunning,
			"%s: %s uses volume %s and is running, starting or suspended: stop it first",
			what, DescribeOwner(m), v.GetMeta().GetName())
	}
	return checkNotConnected(st, v, what)
}

// MachineUsing returns the machine that has the volume as a disk, or nil.
func MachineUsing(st *catalog.State, v *catalogv1.Volume) *catalogv1.Machine {
	for m := range st.MachinesOf(v.GetMeta().GetId()) {
		return m
	}
	return nil
}

// DescribeOwner names a machine, a share, or the app that an instance belongs to, for use in an
// error message.
func DescribeOwner(m *catalogv1.Machine) string {
	if c := m.GetInstanceOf(); c != nil && !record.IsFileServer(m.GetSpec()) {
		return "app " + c.GetApp()
	}
	return record.Noun(m) + " " + m.GetMeta().GetName()
}

// replicaRank ranks a replica, to choose between two replicas of one volume on the same server. The
// replica with the higher rank has more usable data.
func replicaRank(s *argonv1.Server, r *argonv1.Replica) uint64 {
	switch {
	case r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING || record.BeingRemoved(r) || record.Unreadable(s, r):
		return 0
	case record.InSync(r):
		return math.MaxUint64
	}
	return 1 + r.GetEqualBefore()
}

// maxFloppy is the capacity of the largest floppy disk format, in bytes.
const maxFloppy = 2880 << 10
