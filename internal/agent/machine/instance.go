package machine

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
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

// preparedImage returns the result of unpacking the image to which an instance is about to be updated, or nil if there is none.
func (p *Pass) preparedImage(m *catalogv1.Machine) *catalogv1.PreparedImage {
	id := m.GetInstanceOf().GetNextImageId()
	if id == "" {
		return nil
	}
	switch waitReason, err := p.images.Preparation(id); {
	case err != nil:
		return &catalogv1.PreparedImage{ImageId: id, Error: fieldlimit.Truncate(err.Error())}
	case waitReason == "":
		return &catalogv1.PreparedImage{ImageId: id}
	}
	return nil
}
