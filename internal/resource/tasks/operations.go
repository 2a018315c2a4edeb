package tasks

import (
	"context"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/stores"
)

// operation describes an RPC that is recorded as a task.
type operation struct {
	kind string
	// title is the task's description, in which %s stands for the subject's name.
	title string
	// interruptible is set for an attached task whose work stops when its call is canceled.
	interruptible bool

	// track makes the task detached. It derives the progress or the outcome from a state that
	// contains the subject, and stores it in t.
	track func(st *catalog.State, t *argonv1.Task)
	// expire, if set, fails a running detached task whose work has been blocked for too long.
	expire func(st *catalog.State, t *argonv1.Task, now time.Time)
	// begin, if set, completes a new detached task, and reports whether the call started any work.
	begin func(st *catalog.State, t *argonv1.Task, response any) bool
	// cancel, if set, stops the work of a detached task. It must be idempotent.
	cancel func(ctx context.Context, env *resource.Env, t *argonv1.Task) error
}

// operations lists the RPCs that are tasks, by the result of Procedure.
var operations = map[string]operation{
	argonv1connect.ImageServiceImportImageProcedure:   {kind: catalog.KindImage, title: "Import image %s", interruptible: true},
	argonv1connect.ImageServicePullImageProcedure:     {kind: catalog.KindImage, title: "Pull image %s", interruptible: true},
	argonv1connect.VolumeServiceImportVolumeProcedure: {kind: catalog.KindVolume, title: "Import volume %s", interruptible: true},
	argonv1connect.VolumeServiceCloneVolumeProcedure:  {kind: catalog.KindVolume, title: "Clone volume %s", interruptible: true},
	argonv1connect.VolumeServiceExportVolumeProcedure: {kind: catalog.KindVolume, title: "Export volume %s", interruptible: true},
	argonv1connect.MachineServiceImportMachineProcedure: {
		kind: catalog.KindMachine, title: "Import machine %s", interruptible: true,
	},
	argonv1connect.MachineServiceCreateMachineFromUrlProcedure: {
		kind: catalog.KindMachine, title: "Create machine %s from a URL", interruptible: true,
	},
	argonv1connect.MachineServiceExportMachineProcedure: {
		kind: catalog.KindMachine, title: "Export machine %s", interruptible: true,
	},
	argonv1connect.MachineServiceCopyMachineProcedure:       {kind: catalog.KindMachine, title: "Clone machine %s", interruptible: true},
	argonv1connect.MachineServiceCheckpointMachineProcedure: {kind: catalog.KindMachine, title: "Checkpoint machine %s"},
	argonv1connect.MachineServiceSuspendMachineProcedure:    {kind: catalog.KindMachine, title: "Suspend machine %s"},
	argonv1connect.ApplyServiceApplyProcedure:               {title: "Apply manifests", interruptible: true},
	argonv1connect.ClusterServiceBackupClusterProcedure: {
		kind: catalog.KindCluster, title: "Back up the catalog", interruptible: true,
	},
	argonv1connect.TaskServiceCreateUploadProcedure:       {kind: catalog.KindImage, title: "Upload image %s", interruptible: true},
	argonv1connect.SnapshotServiceCreateSnapshotProcedure: {kind: catalog.KindVolume, title: "Take a snapshot of %s"},

	argonv1connect.ResourceServiceCreateResourceProcedure + "#machine": {
		kind: catalog.KindMachine, title: "Create machine %s", begin: beginStart, track: trackStart,
	},
	argonv1connect.MachineServiceCloneMachineProcedure: {
		kind: catalog.KindMachine, title: "Create machine %s from a checkpoint", begin: beginStart, track: trackStart,
	},
	argonv1connect.MachineServiceStartMachineProcedure: {
		kind: catalog.KindMachine, title: "Start machine %s", begin: beginStart, track: trackStart,
	},
	argonv1connect.MachineServiceResumeMachineProcedure: {
		kind: catalog.KindMachine, title: "Resume machine %s", begin: beginStart, track: trackStart,
	},
	argonv1connect.MachineServiceRestartMachineProcedure: {
		kind: catalog.KindMachine, title: "Restart machine %s", begin: beginStart, track: trackStart,
	},
	argonv1connect.MachineServiceStopMachineProcedure: {kind: catalog.KindMachine, title: "Stop machine %s", track: trackStop},
	argonv1connect.MachineServiceMigrateMachineProcedure: {
		kind: catalog.KindMachine, title: "Live-migrate machine %s", begin: beginMigration, track: trackMigration,
		cancel: cancelMigration,
	},
	argonv1connect.ResourceServiceCreateResourceProcedure + "#app":   untilReady(apps.Kind(), "Create app %s"),
	argonv1connect.ResourceServiceCreateResourceProcedure + "#share": untilReady(shares.Kind(), "Create share %s"),
	argonv1connect.ResourceServiceCreateResourceProcedure + "#store": untilReady(stores.Kind(), "Create store %s"),
	argonv1connect.ResourceServiceUpdateResourceProcedure + "#app":   rollout("Update app %s"),
	argonv1connect.AppServiceRollBackAppProcedure:                    rollout("Roll back app %s"),
	argonv1connect.AppServiceRestartAppProcedure:                     rollout("Restart app %s"),
	argonv1connect.VolumeServiceScrubVolumeProcedure: {
		kind: catalog.KindVolume, title: "Scrub volume %s", begin: beginScrub, track: trackScrub,
	},
	argonv1connect.VolumeServiceFlattenVolumeProcedure: {kind: catalog.KindVolume, title: "Flatten volume %s", track: trackFlatten},
	argonv1connect.ResourceServiceUpdateResourceProcedure + "#volume": {
		kind: catalog.KindVolume, title: "Move volume %s", begin: beginMove, track: trackMove, cancel: cancelMove,
	},
	argonv1connect.SnapshotServiceRollBackProcedure: {kind: catalog.KindVolume, title: "Roll back volume %s", track: trackRollback},
	argonv1connect.ServerServiceDrainServerProcedure: {
		kind: catalog.KindServer, title: "Drain server %s", begin: beginDrain, track: trackDrain, cancel: cancelDrain,
	},
	argonv1connect.ClusterServiceRunBalanceProcedure: {
		kind: catalog.KindCluster, title: "Rebalance the cluster", begin: beginRebalance, track: trackRebalance,
		cancel: cancelRebalance,
	},
	argonv1connect.ClusterServiceRotateCaProcedure: {
		kind: catalog.KindCluster, title: "Rotate the cluster CA", track: trackCARotation,
	},
	argonv1connect.SecretServiceRotateSecretKeyProcedure: {
		kind: catalog.KindCluster, title: "Rotate the secret encryption key", track: trackKeyRotation,
	},
}

// Procedure returns the procedure of a call's task. For a standard method, it is followed by "#" and the kind.
func Procedure(procedure string, request any) string {
	if req, ok := request.(standard.Mutation); ok && !req.GetValidateOnly() {
		kind, _ := schema.Subject(req)
		return procedure + "#" + kind
	}
	return procedure
}

// Observes reports whether calls of a procedure must be passed to Recorder.Observe.
func Observes(procedure string) bool {
	_, ok := operations[procedure]
	return ok && procedure != argonv1connect.TaskServiceCreateUploadProcedure // An upload outlives its call.
}

// requestedSubject returns the kind and the name of the object that a request acts on.
func (o operation) requestedSubject(request any) (kind, name string) {
	switch r := request.(type) {
	case *argonv1.ImportImageRequest:
		name = r.GetHeader().GetName()
	case *argonv1.PullImageRequest:
		if _, err := image.ParseReference(r.GetReference()); err == nil { // Other text may contain a password.
			name = r.GetReference()
		}
	case *argonv1.ImportVolumeRequest:
		name = r.GetHeader().GetName()
	case *argonv1.ExportVolumeRequest:
		name = r.GetVolume()
	case *argonv1.ImportMachineRequest:
		name = r.GetMachine().GetMeta().GetName()
	case *argonv1.CreateMachineFromUrlRequest:
		name = r.GetMachine().GetMeta().GetName()
	case *argonv1.CreateSnapshotRequest:
		if name = r.GetVolume(); name == "" {
			return catalog.KindMachine, r.GetMachine()
		}
	case interface{ GetName() string }:
		name = r.GetName()
	}
	return o.kind, name
}

// subjectID returns the ID of an attached task's subject, or "" if the subject does not exist.
func subjectID(st *catalog.State, t *argonv1.Task) string {
	return st.IDOfName(t.GetKind(), t.GetMeta().GetProject(), t.GetSubjectName())
}

type (
	machineResponse interface{ GetMachine() *argonv1.Machine }
	appResponse     interface{ GetApp() *argonv1.App }
	volumeResponse  interface{ GetVolume() *argonv1.Volume }
)

// subjectsOf returns the objects on which a call has started work. A nil entry is the cluster.
func subjectsOf(response any) (subjects []*argonv1.Meta) {
	switch r := response.(type) {
	case *argonv1.Resource:
		return append(subjects, schema.Unwrap(r).GetMeta())
	case machineResponse:
		return append(subjects, r.GetMachine().GetMeta())
	case appResponse:
		return append(subjects, r.GetApp().GetMeta())
	case volumeResponse:
		return append(subjects, r.GetVolume().GetMeta())
	case *argonv1.DrainServerResponse:
		return append(subjects, r.GetServer().GetServer().GetMeta())
	case *argonv1.RollBackResponse:
		for _, v := range r.GetVolumes() {
			subjects = append(subjects, v.GetMeta())
		}
		return subjects
	}
	return append(subjects, nil)
}

// flatProgress is a response that has the fields of a Progress message.
type flatProgress interface {
	GetPhase() string
	GetDoneBytes() uint64
	GetTotalBytes() uint64
}

// noteProgress stores the progress that a response reports in an attached task.
func noteProgress(t *argonv1.Task, response any) {
	switch r := response.(type) {
	case flatProgress:
		if r.GetPhase() != "" {
			setProgress(t, r.GetPhase(), r.GetDoneBytes(), r.GetTotalBytes())
		}
	case interface{ GetProgress() *argonv1.Progress }:
		noteProgress(t, r.GetProgress())
	case *argonv1.BackupClusterResponse:
		setProgress(t, "sending", t.GetProgress().GetDoneBytes()+uint64(len(r.GetData())), 0)
	case *argonv1.ApplyResponse:
		if r.GetFinished() {
			t.DoneSteps++
		}
	}
}

func rollout(title string) operation {
	return operation{
		kind: catalog.KindApp, title: title, begin: beginRollout, track: trackRollout, expire: expireRollout,
	}
}
