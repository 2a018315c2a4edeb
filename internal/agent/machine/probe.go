package machine

import (
	"context"
	"errors"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// errNotProbed: guests wait for the probe.
var errNotProbed = errors.New("it is still being found out what runs guests on this server")

// planProbe finds out once in each run, before any guest is to be started,
// what really runs guests here. That can take a while.
func (p *Pass) planProbe() {
	rc := p.rc
	server := p.plan.State.Servers.Get(rc.ServerID)
	if rc.table.probe != nil || server == nil || server.GetWitness() {
		return
	}
	p.plan.Add("probe", reconcile.Job{Step: "probe", Waits: true, Run: func(ctx context.Context) error { return rc.findAcceleration(ctx, server) }})
}

func (rc *Reconciler) findAcceleration(ctx context.Context, server *argonv1.Server) error {
	driver := rc.drivers.For(hypervisor.KindVM)
	if driver == nil {
		return errors.New("probe acceleration: no driver runs virtual machines")
	}
	probe, err := driver.Probe(ctx)
	if err != nil {
		return fmt.Errorf("find out what runs guests here: %w", err)
	}
	_, err = rc.Store.Servers.Update(ctx, rc.ServerID, func(s *argonv1.Server) error {
		if s.GetAcceleration() == accelerationOf(probe.Acceleration) && s.GetAccelerationDetail() == probe.Reason {
			return reconcile.ErrOvertaken
		}
		s.Acceleration, s.AccelerationDetail = accelerationOf(probe.Acceleration), probe.Reason
		return nil
	})
	if err != nil && !errors.Is(err, reconcile.ErrOvertaken) {
		return fmt.Errorf("record the acceleration: %w", err)
	}
	if probe.Reason != "" {
		rc.tellOnce(ctx, &argonv1.Event{
			Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "server", SubjectId: rc.ServerID, SubjectName: server.GetMeta().GetName(),
			Reason: "acceleration-fallback", Message: fmt.Sprintf("guests run on %s, slowly: %s", probe.Acceleration, probe.Reason),
		})
	}
	// Last: from now on this job is not planned, and its context ends.
	rc.table.mu.Lock()
	rc.table.probe = &probe
	rc.table.mu.Unlock()
	return nil
}

// accelerationOf is a hypervisor's acceleration as records have it.
func accelerationOf(a hypervisor.Acceleration) argonv1.Acceleration {
	is, _ := record.FromWord[argonv1.Acceleration](string(a))
	return is
}

// tellOnce appends an event unless one that says the same is among the newest
// about its subject: each run of the daemon finds out the same.
func (rc *Reconciler) tellOnce(ctx context.Context, e *argonv1.Event) {
	last, err := rc.Store.Events.List(ctx, 20, catalog.EventFilter{Kind: e.GetKind(), Name: e.GetSubjectName()})
	if err != nil {
		rc.Log.Warn("events can't be read", "err", err)
	}
	for _, old := range last {
		if old.GetReason() == e.GetReason() && old.GetMessage() == e.GetMessage() {
			return
		}
	}
	rc.Emit(ctx, e)
}

// probed is what the probe found; an error while that is not known.
func (rc *Reconciler) probed() (hypervisor.Probe, error) {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	return rc.accelerates(rc.jobs.LastError("probe"))
}

// accelerates is probed for callers that hold mu. failure is the error of the last probe job.
func (rc *Reconciler) accelerates(failure error) (hypervisor.Probe, error) {
	if rc.table.probe != nil {
		return *rc.table.probe, nil
	}
	if failure != nil {
		return hypervisor.Probe{}, failure
	}
	return hypervisor.Probe{}, errNotProbed
}
