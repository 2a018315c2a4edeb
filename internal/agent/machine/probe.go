package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// errNotProbed is returned while guests must wait for the acceleration probe.
var errNotProbed = errors.New("the server is still probing for hardware acceleration")

// planProbe plans the probe for hardware acceleration, which runs after the daemon starts and before any guest
// starts. It is repeated, because the KVM module may be loaded later, and QEMU may be upgraded.
func (p *Pass) planProbe() {
	rc := p.rc
	server := p.plan.State.Servers.Get(rc.ServerID)
	if p.plan.Now.Before(rc.table.reprobeAt) || server == nil || server.GetWitness() {
		return
	}
	p.plan.Add("probe", reconcile.Job{
		Step: "probe", Cancelable: true, Run: func(ctx context.Context) error { return rc.findAcceleration(ctx, server) },
	})
}

func (rc *Reconciler) findAcceleration(ctx context.Context, server *argonv1.Server) error {
	driver := cmp.Or(rc.drivers.For(hypervisor.KindXenDomain), rc.drivers.For(hypervisor.KindVM))
	if driver == nil {
		return errors.New("detect hardware acceleration: this server has no driver for virtual machines")
	}
	began := rc.Now()
	probe, err := driver.Probe(ctx)
	took := rc.Now().Sub(began)
	if err != nil {
		return fmt.Errorf("detect hardware acceleration: %w", err)
	}
	if err := rc.saveProbe(ctx, server, probe); err != nil {
		return fmt.Errorf("save the server's hardware acceleration in the catalog: %w", err)
	}
	if last, _ := rc.probed(); probe.Reason != "" && probe.Reason != last.Reason {
		rc.emitOnce(ctx, record.ServerEvent(server, argonv1.Severity_SEVERITY_WARNING, "acceleration-fallback",
			fmt.Sprintf("guests fall back to %s, which is slow: %s", probe.Acceleration, probe.Reason)))
	}
	// Storing the probe's result must be the job's last action. Once the result is stored, the next
	// reconcile pass no longer plans this job and cancels the job's context.
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	rc.table.hadKVM = rc.table.hadKVM || server.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM
	rc.table.probe, rc.table.reprobeDelay = &probe, nextProbeDelay(rc.table.reprobeDelay, took, rc.table.hadKVM)
	rc.table.reprobeAt = rc.Now().Add(rc.table.reprobeDelay)
	return nil
}

// saveProbe stores a probe's result in the server's record. Most probes change nothing, and must not load etcd.
func (rc *Reconciler) saveProbe(ctx context.Context, cached *argonv1.Server, probe hypervisor.Probe) error {
	store := func(s *argonv1.Server) error {
		s.Acceleration, s.AccelerationDetail, s.Qemu = accelerationOf(probe.Acceleration), probe.Reason, probe.QEMU
		return nil
	}
	if next := proto.CloneOf(cached); store(next) == nil && proto.Equal(next, cached) {
		return nil
	}
	_, err := rc.Store.Servers.Update(ctx, rc.ServerID, store)
	return err
}

// nextProbeDelay doubles the previous delay within bounds. A probe that runs test guests is slow, and is repeated
// so rarely that probing takes at most about 3 % of the time. That does not apply to a server that had KVM: it was
// probably just busy, and machines wait for it.
func nextProbeDelay(previous, took time.Duration, hadKVM bool) time.Duration {
	delay := max(min(2*previous, 5*time.Minute), time.Second)
	if hadKVM {
		return delay
	}
	return max(delay, 30*took)
}

// accelerationOf converts a hypervisor's acceleration to its API value.
func accelerationOf(a hypervisor.Acceleration) argonv1.Acceleration {
	is, _ := record.ParseEnum[argonv1.Acceleration](string(a))
	return is
}

// driverAcceleration is the inverse of accelerationOf.
func driverAcceleration(a argonv1.Acceleration) hypervisor.Acceleration {
	return hypervisor.Acceleration(record.FormatEnum(a))
}

// emitOnce emits an event unless an identical event is among the most recent events about the same
// object. Without this check, the event would be repeated at every daemon restart.
func (rc *Reconciler) emitOnce(ctx context.Context, e *argonv1.Event) {
	last, err := rc.Store.Events.List(ctx, 20, catalog.EventFilter{Kind: e.GetKind(), Name: e.GetSubjectName()})
	if err != nil {
		rc.Log.Warn("failed to list events", "err", err)
	}
	for _, old := range last {
		if old.GetReason() == e.GetReason() && old.GetMessage() == e.GetMessage() {
			return
		}
	}
	rc.Emit(ctx, e)
}

// probed returns the result of the acceleration probe, or an error if the probe has not succeeded
// yet.
func (rc *Reconciler) probed() (hypervisor.Probe, error) {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	return rc.probedLocked(rc.jobs.LastError("probe"))
}

// probedLocked is like the probed method, for callers that hold mu. The failure argument is the
// error of the last probe job.
func (rc *Reconciler) probedLocked(failure error) (hypervisor.Probe, error) {
	if rc.table.probe != nil {
		return *rc.table.probe, nil
	}
	if failure != nil {
		return hypervisor.Probe{}, failure
	}
	return hypervisor.Probe{}, errNotProbed
}
