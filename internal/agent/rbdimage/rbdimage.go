// Package rbdimage reconciles the RBD images of the volumes for which this server is the maintenance
// server. The Ceph commands belong to volume/ceph/rbd, and attachments belong to agent/volume.
package rbdimage

import (
	"context"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume/ceph/rbd"
)

// Maintainer carries out the next task for an image and records the result. See rbd.Store.
type Maintainer interface {
	Maintain(ctx context.Context, v *catalogv1.Volume, i *argonv1.RbdImage) error
}

// Reconciler plans the work on RBD images.
type Reconciler struct {
	ServerID string
	Images   Maintainer
	// RequestImage asks for a copy of an Argon image on this server.
	RequestImage func(ctx context.Context, imageID string) error
	// Turns limits the concurrent tasks of each project, because each task runs Ceph's programs.
	Turns *pace.Callers
}

// maxTurn is the time after which a task no longer delays other tasks.
const maxTurn = time.Hour

// Plan adds the next job for each RBD image that the server maintains. hasImage reports whether the
// server has a copy of an Argon image.
func (r Reconciler) Plan(plan *reconcile.Plan, hasImage func(imageID string) bool) {
	if plan.State.Stores.Len() == 0 {
		return
	}
	for v := range plan.State.VolumesOn(r.ServerID) {
		if v.GetMaintenanceServerId() != r.ServerID {
			continue
		}
		_ = plan.Object(catalog.KindVolume, v.GetMeta().GetId(), func() { r.planVolume(plan, v, hasImage) })
	}
}

func (r Reconciler) planVolume(plan *reconcile.Plan, v *catalogv1.Volume, hasImage func(imageID string) bool) {
	for _, i := range v.GetRbdImages() {
		task, base := rbd.NextTask(v, i), i.GetBaseImageId()
		job := reconcile.Job{
			Step: string(task), Cancelable: true,
			Run: func(ctx context.Context) error { return r.maintain(ctx, v, i, task) },
		}
		if task == rbd.TaskCreate && base != "" && !hasImage(base) {
			job.Step, job.Run = "fetch image", func(ctx context.Context) error { return r.RequestImage(ctx, base) }
		}
		if task != rbd.TaskNone {
			plan.Add("rbd/"+i.GetName(), job)
		}
	}
}

// maintain waits for a turn, and then carries out a task. Slow tasks, such as flattening, do not delay those of another kind.
func (r Reconciler) maintain(ctx context.Context, v *catalogv1.Volume, i *argonv1.RbdImage, task rbd.Task) error {
	endTurn, err := r.Turns.Await(ctx, string(task)+" in "+v.GetMeta().GetProject(), maxTurn)
	if err != nil {
		return err
	}
	defer endTurn()
	return r.Images.Maintain(ctx, v, i)
}
