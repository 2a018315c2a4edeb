package volumeops

import (
	"cmp"
	"math"
	"slices"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/volume"
)

// RoundUpMiB rounds bytes up: volumes are made of whole MiB.
func RoundUpMiB(bytes uint64) uint64 { return (bytes + ops.MiB - 1) / ops.MiB * ops.MiB }

// checkVolumeSize also fills in the size of what the volume is made from,
// rounded up.
func checkVolumeSize(name string, size uint64, from origin) (uint64, error) {
	smallest := RoundUpMiB(from.size)
	if size == 0 {
		size = smallest
	}
	if size < smallest {
		return 0, ops.Invalidf("volume %s: %s is less than %s needs: give at least %s",
			name, humanize.IBytes(size), from.what, humanize.IBytes(smallest))
	}
	switch {
	case size == 0:
		return 0, ops.Invalidf("volume %s: give a size, or an image or a snapshot to take it from", name)
	case size%ops.MiB != 0:
		return 0, ops.Invalidf("volume %s: a size of %d bytes is not a multiple of 1 MiB", name, size)
	case size > volume.MaxSize:
		return 0, ops.Invalidf("volume %s: %s is more than a volume can have, %s", name, humanize.IBytes(size), humanize.IBytes(volume.MaxSize))
	}
	return size, nil
}

func CheckReplicas(name string, n uint32) (uint32, error) {
	if n == 0 {
		return ops.DefaultReplicas, nil
	}
	if n > ops.MaxReplicas {
		return 0, ops.Invalidf("volume %s: %d replicas: give 1, 2 or 3", name, n)
	}
	return n, nil
}

// CheckFree refuses a volume that something uses or that is going away.
func CheckFree(st *catalog.State, v *argonv1.Volume, what string) error {
	name := v.GetMeta().GetName()
	if v.GetRemoving() {
		return ops.Errorf(ops.ReasonBeingRemoved, "%s: %s is being removed", what, ops.Resource{Kind: "volume", Name: name})
	}
	if m := MachineUsing(st, v); m != nil {
		other := m.GetMeta().GetName()
		if record.IsContainer(m) {
			return ops.Errorf(ops.ReasonInUse, "%s: %s is one of %s: remove that first, or update it without the volume", what, ops.Resource{Kind: "volume", Name: name}, DescribeOwner(m))
		}
		if slices.Contains(m.GetRun().GetDetaching(), v.GetMeta().GetId()) {
			return ops.Errorf(ops.ReasonInUse, "%s: %s is being detached, and the guest of machine %s has not released it yet", what, ops.Resource{Kind: "volume", Name: name}, other).
				Suggest(ops.Remedy(ops.ActionShow, "machine", other))
		}
		return ops.Errorf(ops.ReasonInUse, "%s: %s is a disk of machine %s", what, ops.Resource{Kind: "volume", Name: name}, other).
			Suggest(ops.RemedyWith(ops.ActionDetachVolume, "machine", other, name), ops.Remedy(ops.ActionRemoveKeepingVolumes, "machine", other))
	}
	return CheckNotInternal(st, v, what)
}

// CheckNotInternal refuses one that the cluster keeps for itself.
func CheckNotInternal(st *catalog.State, v *argonv1.Volume, what string) error {
	if id := v.GetCheckpointId(); id != "" {
		return ops.Errorf(ops.ReasonInUse, "%s: %s holds the memory of checkpoint %s, and goes with it", what, ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}, cmp.Or(st.Checkpoints.Get(id).GetMeta().GetName(), id))
	}
	return nil
}

// CheckUnused also refuses one that somebody has connected.
func CheckUnused(st *catalog.State, v *argonv1.Volume, what string) error {
	if err := CheckFree(st, v, what); err != nil {
		return err
	}
	if ops.IsConnected(st, v) {
		return ops.Errorf(ops.ReasonInUse, "%s: %s is in use by a connected client, an export or an import on server %s, which must end first", what, ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}, ops.ServerName(st, v.GetAttachment().GetServerId()))
	}
	return nil
}

// CheckIdle refuses one whose content somebody may be using: a machine that
// runs or is about to, or a connection.
func CheckIdle(st *catalog.State, v *argonv1.Volume, what string) error {
	if m := MachineUsing(st, v); m != nil && (record.Active(m) || record.ToSuspend(m)) {
		return ops.Errorf(ops.ReasonRunning, "%s: %s runs on volume %s, is about to, or is suspended: stop it first", what, ops.Resource{Kind: "machine", Name: m.GetMeta().GetName()}, v.GetMeta().GetName())
	}
	if ops.IsConnected(st, v) {
		return ops.Errorf(ops.ReasonInUse, "%s: %s is in use by a connected client, an export or an import on server %s, which must end first", what, ops.Resource{Kind: "volume", Name: v.GetMeta().GetName()}, ops.ServerName(st, v.GetAttachment().GetServerId()))
	}
	return nil
}

// MachineUsing is the machine that has the volume as a disk.
func MachineUsing(st *catalog.State, v *argonv1.Volume) *argonv1.Machine {
	for m := range st.MachinesOf(v.GetMeta().GetId()) {
		return m
	}
	return nil
}

// DescribeOwner names a machine, or the program that a copy is of, in an error.
func DescribeOwner(m *argonv1.Machine) string {
	if c := m.GetInstanceOf(); c != nil {
		return "program " + c.GetApp()
	}
	return "machine " + m.GetMeta().GetName()
}

// promise ranks a server's replicas of one volume, where it has two: the higher, the more it can give.
func promise(s *argonv1.Server, r *argonv1.Replica) uint64 {
	switch {
	case r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING || record.BeingRemoved(r) || record.OnBadDisk(s, r):
		return 0
	case record.InSync(r):
		return math.MaxUint64
	}
	return 1 + r.GetEqualBefore()
}

// maxFloppy is what the largest ones hold, in bytes.
const maxFloppy = 2880 << 10
