package apps

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file decides when a volume passes between a job and another app. A volume always belongs to
// at most one instance.

// MayShareVolumes reports whether two apps may take turns in using a volume. One of them must be a
// job. The owner is nil if the volume belongs to a machine.
func MayShareVolumes(g, owner *argonv1.App) bool {
	builtIn := func(a *argonv1.App) bool {
		return record.IsShare(a) || a.GetSpec().GetTemplate().GetContainer().GetBus()
	}
	// Only cluster admins control an app with devices, which includes the programs on its volumes.
	hasDevices := func(a *argonv1.App) bool { return len(a.GetSpec().GetTemplate().GetContainer().GetDevices()) > 0 }
	return owner != nil && !builtIn(g) && !builtIn(owner) && hasDevices(g) == hasDevices(owner) &&
		(g.GetSpec().GetJob() != nil || owner.GetSpec().GetJob() != nil)
}

// checkHandover returns an error unless an instance of g may now take a volume from its user.
func checkHandover(st *catalog.State, g *argonv1.App, user *argonv1.Machine, volume string) error {
	owner := st.Apps.Get(user.GetInstanceOf().GetAppId())
	if !MayShareVolumes(g, owner) {
		return fmt.Errorf("volume %s belongs to %s and cannot be used by this instance", volume, user.GetMeta().GetName())
	}
	awaitsRetry := owner.GetRun() > 0 && user.GetInstanceOf().GetRun() == owner.GetRun() &&
		TaskState(owner, user) == TaskPending && owner.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	if record.Active(user) || awaitsRetry {
		return fmt.Errorf("volume %s is in use until app %s stops or completes", volume, owner.GetMeta().GetName())
	}
	return nil
}

// ReleaseVolumes returns updated records of the other instances that still list a volume of m.
// ApplySpec must have succeeded for m, and the records must be committed together with m.
func ReleaseVolumes(st *catalog.State, m *argonv1.Machine) (released []*argonv1.Machine) {
	taken, seen := m.GetSpec().GetVolumeIds(), map[string]bool{m.GetMeta().GetId(): true}
	for _, id := range taken {
		for user := range st.MachinesOf(id) {
			if seen[user.GetMeta().GetId()] {
				continue
			}
			seen[user.GetMeta().GetId()] = true
			next := proto.CloneOf(user)
			next.Spec.VolumeIds = slices.DeleteFunc(next.Spec.VolumeIds, func(id string) bool { return slices.Contains(taken, id) })
			next.Assignment.ActiveHardware = nil
			released = append(released, next)
		}
	}
	return released
}

// LacksVolumes reports whether an instance has released a volume. Such an instance must not start
// until ApplySpec has restored its volumes.
func LacksVolumes(m *argonv1.Machine) bool {
	return len(m.GetSpec().GetVolumeIds()) < len(m.GetSpec().GetContainer().GetMounts())
}

// Mounting returns the apps in the selected project whose specs name a volume.
func Mounting(st *catalog.State, volume string) (list []*argonv1.App) {
	for g := range st.Apps.InProject() {
		if slices.ContainsFunc(g.GetSpec().GetVolumes(), func(v *argonv1.AppVolume) bool {
			return v.GetName() == volume || slices.ContainsFunc(Slots(st, g), func(s Slot) bool { return VolumeName(v, s.Number) == volume })
		}) {
			list = append(list, g)
		}
	}
	return list
}

// MatchesVolume reports whether a mount refers to the named volume for some instance number, even if
// the app has no such instance.
func MatchesVolume(mount *argonv1.AppVolume, volume string) bool {
	prefix, _, perInstance := strings.Cut(mount.GetName(), InstancePlaceholder)
	if !perInstance {
		return volume == prefix
	}
	rest, ok := strings.CutPrefix(volume, prefix)
	for digits := 1; ok && digits <= len(rest); digits++ {
		if number, err := strconv.ParseUint(rest[:digits], 10, 16); err == nil && VolumeName(mount, uint32(number)) == volume {
			return true
		}
	}
	return false
}
