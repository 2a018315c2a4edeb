// Package rbdimage reconciles the RBD images of the volumes for which this server is the maintenance
// server. The Ceph commands belong to volume/ceph/rbd, and attachments belong to agent/volume.
package rbdimage

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/volume/ceph/rbd"
)

// Maintainer carries out the next task for an image and records the result. See rbd.Store.
type Maintainer interface {
	Maintain(ctx context.Context, v *argonv1.Volume, i *argonv1.RbdImage) error
}

// Plan adds the next job for each RBD image that the server maintains.
func Plan(plan *reconcile.Plan, serverID string, images Maintainer) {
	if plan.State.Stores.Len() == 0 {
		return
	}
	for v := range plan.State.VolumesOn(serverID) {
		if v.GetMaintenanceServerId() != serverID {
			continue
		}
		for _, i := range v.GetRbdImages() {
			if task := rbd.NextTask(v, i); task != rbd.TaskNone {
				run := func(ctx context.Context) error { return images.Maintain(ctx, v, i) }
				plan.Add("rbd/"+i.GetName(), reconcile.Job{Step: string(task), Cancelable: true, Run: run})
			}
		}
	}
}
