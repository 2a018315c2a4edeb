package appplan

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file decides when a volume passes between a job and another app. A volume always belongs to
// at most one instance.

// MayShareVolumes reports whether two apps may take turns in using a volume. One of them must be a
// job. The owner is nil if the volume belongs to a machine.
func MayShareVolumes(app, owner *catalogv1.App) bool {
	builtIn := func(a *catalogv1.App) bool {
		return record.IsShare(a) || a.GetSpec().GetTemplate().GetContainer().GetBus()
	}
	// Only cluster admins control an app with devices, which includes the programs on its volumes.
	hasDevices := func(a *catalogv1.App) bool { return len(a.GetSpec().GetTemplate().GetContainer().GetDevices()) > 0 }
	return owner != nil && !builtIn(app) && !builtIn(owner) && hasDevices(app) == hasDevices(owner) &&
		(app.GetSpec().GetJob() != nil || owner.GetSpec().GetJob() != nil)
}

// checkHandover returns an error unless an instance of app may now take a volume from its user.
func checkHandover(st *catalog.State, app *catalogv1.App, user *catalogv1.Machine, volume string) error {
	owner := st.Apps.Get(user.GetInstanceOf().GetAppId())
	if !MayShareVolumes(app, owner) {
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
func ReleaseVolumes(st *catalog.State, m *catalogv1.Machine) (released []*catalogv1.Machine) {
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
func LacksVolumes(m *catalogv1.Machine) bool {
	held, mounts := len(m.GetSpec().GetVolumeIds()), m.GetSpec().GetContainer().GetMounts()
	return held < len(mounts) && mounts[held].VolumeIndex == nil
}

// DistinctVolumes returns the first mount of each volume. That mount has the volume's settings.
func DistinctVolumes(mounts []*argonv1.AppVolume) (first []*argonv1.AppVolume) {
	for _, v := range mounts {
		if IndexOfVolume(first, v) < 0 {
			first = append(first, v)
		}
	}
	return first
}

// IndexOfVolume returns the index of the first mount of the same volume as v, or -1.
func IndexOfVolume(mounts []*argonv1.AppVolume, v *argonv1.AppVolume) int {
	return slices.IndexFunc(mounts, func(other *argonv1.AppVolume) bool { return other.GetName() == v.GetName() })
}

// instanceMounts returns the mounts in the order that Mount.volume_index describes.
func instanceMounts(mounts []*argonv1.AppVolume) []*argonv1.Mount {
	var first, additional []*argonv1.Mount
	volumes := DistinctVolumes(mounts)
	for _, v := range mounts {
		m := MountOf(v)
		if i := IndexOfVolume(volumes, v); i < len(first) {
			m.VolumeIndex = new(uint32(i))
			additional = append(additional, m)
		} else {
			first = append(first, m)
		}
	}
	return append(first, additional...)
}

// checkAvailable returns an error if an instance of app must not start to use an existing volume.
func checkAvailable(st *catalog.State, app *catalogv1.App, mount *argonv1.AppVolume, v *catalogv1.Volume) error {
	name := v.GetMeta().GetName()
	switch {
	case v.GetRemoving():
		return fmt.Errorf("volume %s is being removed", name)
	case v.GetBackupJobId() != "", v.GetCheckpointId() != "", v.GetTemporaryFor() != nil:
		return fmt.Errorf("volume %s belongs to a restore, a checkpoint or an import", name)
	case !PerInstance(mount): // The API has checked this name.
		return nil
	}
	if owner := OtherOwner(st, app, name); owner != nil {
		return fmt.Errorf("volume %s belongs to app %s", name, owner.GetMeta().GetName())
	}
	return nil
}

// OtherOwner returns an app that reserves a volume and cannot share it with app, or nil if there is none.
func OtherOwner(st *catalog.State, app *catalogv1.App, volume string) *catalogv1.App {
	for _, other := range Mounting(st.InProjectOf(app), volume) {
		if other.GetMeta().GetId() != app.GetMeta().GetId() && !MayShareVolumes(app, other) {
			return other
		}
	}
	return nil
}

// Mounting returns the apps in the selected project that reserve a volume; see [Reserves].
func Mounting(st *catalog.State, volume string) (list []*catalogv1.App) {
	for app := range st.Apps.InProject() {
		if Reserves(st, app, volume) {
			list = append(list, app)
		}
	}
	return list
}

// Reserves reports whether one of an app's desired instances mounts the named volume, even if that instance
// does not exist yet. An app that is scaled to zero reserves the volumes of all instance numbers.
func Reserves(st *catalog.State, app *catalogv1.App, volume string) bool {
	return slices.ContainsFunc(app.GetSpec().GetVolumes(), func(mount *argonv1.AppVolume) bool {
		number, ok := instanceNumber(mount, volume)
		if ok && app.GetSpec().GetEverywhere() {
			return slices.ContainsFunc(Slots(st, app), func(s Slot) bool { return s.Number == number }) ||
				awaitsDrainedServer(st, app)
		}
		return ok && number <= cmp.Or(Count(app.GetSpec()), MaxInstances)
	})
}

// awaitsDrainedServer reports whether an app that runs on every server will regain an instance when a drain
// ends. Such an app also reserves all instance numbers. An evacuated server is not expected to return.
func awaitsDrainedServer(st *catalog.State, app *catalogv1.App) bool {
	for s := range st.Servers.Values() {
		if s.GetDrain() != nil && !s.GetDrain().GetEvacuate() && MatchesServer(st, app, s) {
			return true
		}
	}
	return false
}

// MatchesVolume reports whether a mount refers to the named volume for some instance number, even if
// the app has no such instance.
func MatchesVolume(mount *argonv1.AppVolume, volume string) bool {
	_, ok := instanceNumber(mount, volume)
	return ok
}

// MountedVolumes yields the existing volumes that match one mount of an app, each with its instance number.
func MountedVolumes(st *catalog.State, app *catalogv1.App, mount *argonv1.AppVolume) iter.Seq2[uint32, *catalogv1.Volume] {
	prefix, _, perInstance := strings.Cut(mount.GetName(), InstancePlaceholder)
	return func(yield func(uint32, *catalogv1.Volume) bool) {
		for v := range catalog.NamedFrom(&st.InProjectOf(app).Volumes, prefix) {
			name := v.GetMeta().GetName()
			if !strings.HasPrefix(name, prefix) || !perInstance && name != prefix {
				return
			}
			if n, ok := instanceNumber(mount, name); ok && !yield(n, v) {
				return
			}
		}
	}
}

// instanceNumber returns the number of the instance for which a mount refers to the named volume.
func instanceNumber(mount *argonv1.AppVolume, volume string) (number uint32, ok bool) {
	prefix, _, perInstance := strings.Cut(mount.GetName(), InstancePlaceholder)
	if !perInstance {
		return 1, volume == prefix
	}
	// Every placeholder stands for the same digits, so the length of the name shows how many there are.
	digits := len(InstancePlaceholder) + (len(volume)-len(mount.GetName()))/strings.Count(mount.GetName(), InstancePlaceholder)
	rest, ok := strings.CutPrefix(volume, prefix)
	if !ok || digits < 1 || digits > len(rest) {
		return 0, false
	}
	n, err := strconv.ParseUint(rest[:digits], 10, 16)
	if err != nil || n == 0 || VolumeName(mount, uint32(n)) != volume {
		return 0, false
	}
	return uint32(n), true
}
