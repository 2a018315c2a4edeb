package volumes

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// VolumeLosses lists the snapshots and checkpoints that would be lost if the volume were removed.
func VolumeLosses(st *catalog.State, v *catalogv1.Volume) (losses []string) {
	for _, s := range v.GetSnapshots() {
		if s.GetRemoving() || s.GetTemporaryFor() != nil || record.ForBackup(s) {
			continue
		}
		if checkpoints := snapshotLosses(st, v, s); len(checkpoints) > 0 {
			losses = append(losses, checkpoints...)
			continue
		}
		losses = append(losses, "snapshot "+v.GetMeta().GetName()+"/"+s.GetName())
	}
	return losses
}

// snapshotLosses lists the checkpoints that could no longer be resumed if snapshot s were removed.
func snapshotLosses(st *catalog.State, v *catalogv1.Volume, s *argonv1.Snapshot) []string {
	id := v.GetMeta().GetId()
	return checkpointLosses(slices.DeleteFunc(slices.Collect(st.CheckpointsWith(id)), func(c *catalogv1.Checkpoint) bool {
		return c.GetSnapshots()[id] != s.GetId()
	}))
}

// MachineLosses lists the checkpoints that would be lost if the machine or app instance were
// removed.
func MachineLosses(st *catalog.State, m *catalogv1.Machine) []string {
	return checkpointLosses(slices.Collect(st.CheckpointsOf(m.GetMeta().GetId())))
}

func checkpointLosses(checkpoints []*catalogv1.Checkpoint) (losses []string) {
	for _, c := range checkpoints {
		switch {
		case c.GetState() == argonv1.CheckpointState_CHECKPOINT_STATE_FAILED ||
			c.GetState() == argonv1.CheckpointState_CHECKPOINT_STATE_REMOVING:
		case record.ForSuspend(c):
			losses = append(losses, "the saved memory of the suspended machine")
		default:
			losses = append(losses, "checkpoint "+c.GetMeta().GetName())
		}
	}
	return losses
}

// instanceLosses lists the apps that would mount a volume again after a scale-up or the return of a server.
func instanceLosses(st *catalog.State, volume string) (losses []string) {
	for app := range st.Apps.InProject() {
		for _, mount := range app.GetSpec().GetVolumes() {
			if appplan.MatchesVolume(mount, volume) {
				losses = append(losses, "the data of a former instance of app "+app.GetMeta().GetName())
			}
		}
	}
	return losses
}
