package machine

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// healthOf returns the health check of an app instance, or nil if it has none.
func healthOf(st *catalog.State, m *catalogv1.Machine) *hypervisor.Health {
	c := m.GetSpec().GetContainer()
	h := appplan.HealthCheck(st, c, m.GetInstanceOf().GetRun() > 0)
	if h == nil {
		return nil
	}
	// A bus or a file server fails its probes while its storage stalls. A restart would not help.
	builtIn := c.GetBus() || record.IsFileServer(m.GetSpec())
	return &hypervisor.Health{
		HTTPPath: h.GetHttpPath(), Port: uint16(h.GetPort()), Command: h.GetCommand(),
		Interval: h.GetInterval().AsDuration(), Timeout: h.GetTimeout().AsDuration(), Retries: h.GetRetries(),
		StartPeriod: h.GetStartPeriod().AsDuration(), StartInterval: h.GetStartInterval().AsDuration(),
		Liveness: !h.GetNoRestart() && !builtIn, StopTimeout: record.StopTimeout(m),
	}
}

// planNextImage unpacks the image that an instance is about to be updated to, once the image
// reconciler has fetched it.
func (p *Pass) planNextImage(m *catalogv1.Machine, local *machine) {
	rc, image := p.rc, m.GetInstanceOf().GetNextImageId()
	if local.prepared.GetImageId() != image {
		local.prepared = nil
	}
	done := local.prepared != nil && local.prepared.GetError() == ""
	if image == "" || done || !reconcile.AssignedTo(m, rc.ServerID) || !p.images.Has(image) {
		return
	}
	p.plan.Add("unpack/"+m.GetMeta().GetId(),
		reconcile.Job{Step: "unpack " + image, Cancelable: true, Urgent: true, Run: func(ctx context.Context) error {
			return rc.prepareImage(ctx, local, image)
		}})
}

func (rc *Reconciler) prepareImage(ctx context.Context, local *machine, imageID string) error {
	preparer, err := hypervisor.As[hypervisor.ImagePreparer](rc.drivers.For(hypervisor.KindContainer))
	if err == nil {
		err = preparer.PrepareImage(ctx, imageID)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	result := &catalogv1.PreparedImage{ImageId: imageID}
	if err != nil && !errors.Is(err, hypervisor.ErrUnsupported) {
		result.Error = fieldlimit.Truncate(err.Error())
	}
	rc.table.update(func() { local.prepared = result })
	if result.GetError() != "" {
		return fmt.Errorf("prepare image %s: %w", imageID, err)
	}
	return nil
}
