package appplan

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// DefaultUpdateDeadline is the update deadline of an app that does not set one.
const DefaultUpdateDeadline = 2 * time.Minute

// UpdateDeadline returns how long each new instance may take to become healthy during an update.
func UpdateDeadline(s *argonv1.AppSpec) time.Duration {
	return cmp.Or(s.GetUpdateDeadline().AsDuration(), DefaultUpdateDeadline)
}

// RollsBack reports whether a failed update from the previous spec to the current one is rolled
// back automatically. By default an app with volumes is not rolled back, because the new revision
// may have changed the data in a way that the previous revision cannot read.
func RollsBack(current, previous *argonv1.AppSpec) bool {
	if action := current.GetOnUpdateFailure(); action != argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED {
		return action == argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_ROLLBACK
	}
	return len(current.GetVolumes()) == 0 && len(previous.GetVolumes()) == 0
}

// RolledBack returns the spec that an app has after a rollback to the previous spec. These settings
// keep their current values: the number of instances, singleton mode, the update policy, the
// dependencies, the backup hooks, the sizes and replica counts of volumes, and the list of apps
// that may join the messaging group.
func RolledBack(current, previous *argonv1.AppSpec) *argonv1.AppSpec {
	s, current := proto.CloneOf(previous), proto.CloneOf(current)
	s.Instances, s.Everywhere, s.Singleton = current.Instances, current.GetEverywhere(), current.GetSingleton()
	s.UpdateDeadline, s.OnUpdateFailure = current.GetUpdateDeadline(), current.GetOnUpdateFailure()
	s.UpdateOrder, s.DependsOn = current.GetUpdateOrder(), current.GetDependsOn()
	s.AllowMessaging, s.MinAvailable = current.GetAllowMessaging(), current.GetMinAvailable()
	for _, v := range s.GetVolumes() {
		if i := IndexOfVolume(current.GetVolumes(), v); i >= 0 {
			v.SizeBytes, v.Replicas = current.GetVolumes()[i].GetSizeBytes(), current.GetVolumes()[i].GetReplicas()
		}
	}
	// Without host devices, an editor may have set the hooks, so they must not gain access to devices.
	if len(current.GetTemplate().GetContainer().GetDevices()) > 0 || len(s.GetTemplate().GetContainer().GetDevices()) == 0 {
		s.BackupHooks = current.GetBackupHooks()
	}
	return s
}

// RollbackTarget returns the index of the revision that a rollback restores by default, or -1. It skips failed
// revisions, and prefers one whose instances became healthy over a later one whose update never completed.
func RollbackTarget(app *catalogv1.App) int {
	unverified := -1
	for i, r := range slices.Backward(app.GetHistory()) {
		switch {
		case r.GetFailure() != "":
		case !r.GetUnverified():
			return i
		default:
			unverified = max(unverified, i)
		}
	}
	return unverified
}

// FirstRevisionNeverRan reports whether an app is at its first revision, which no update has verified, and has
// instances that have all failed or never started.
func FirstRevisionNeverRan(st *catalog.State, app *catalogv1.App) (neverRan bool) {
	if len(app.GetHistory()) > 0 || app.GetSpec().GetJob() != nil {
		return false
	}
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		s := m.GetStatus()
		if record.Healthy(m) && !InCrashLoop(m.GetStatus()) || s.GetStarts() > 0 && !HasFailed(m) {
			return false
		}
		neverRan = true
	}
	return neverRan
}

// InCrashLoop reports whether the status of an instance shows repeated crashes. It may be running at the moment.
func InCrashLoop(status interface{ GetCrashes() uint32 }) bool { return status.GetCrashes() > 1 }

// HasFailed reports whether an instance has exited, has crashed recently, or fails its health check.
func HasFailed(m *catalogv1.Machine) bool {
	s := m.GetStatus()
	return s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED || s.GetCrashes() > 0 ||
		s.GetUnhealthy() && s.GetReason() != ""
}

// SamePlacement reports whether two specs require the same zone and server labels.
func SamePlacement(a, b *argonv1.AppSpec) bool {
	return a.GetZone() == b.GetZone() && maps.Equal(a.GetServerLabels(), b.GetServerLabels())
}
