package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file executes the steps that machine.go and status.go choose.

// ErrNotHere is returned when a machine has no guest on this server.
var ErrNotHere = errors.New("the machine does not run on this server")

// Guest returns the machine's guest on this server, for console access. It returns ErrNotHere if
// there is none.
func (rc *Reconciler) Guest(machineID string) (hypervisor.Guest, error) {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	if m := rc.table.machines[machineID]; m != nil {
		for _, g := range m.guests {
			if g.adopted && !g.exited {
				return g.handle, nil
			}
		}
	}
	return nil, ErrNotHere
}

// forgetConsoles deletes the retained console logs of removed machines. It keeps the log of an instance
// that made an update fail.
func (p *Pass) forgetConsoles() {
	failed := map[string]bool{}
	for app := range p.plan.State.AppsFailedOn(p.rc.ServerID) {
		failed[app.GetFailedUpdate().GetInstanceId()] = true
	}
	for id := range p.rc.table.consoles {
		if p.plan.State.Machines.Get(id) == nil && p.rc.table.machines[id] == nil && !failed[id] {
			p.rc.dirs.Forget(id)
			delete(p.rc.table.consoles, id)
		}
	}
}

func (p *Pass) planMachines() {
	rc := p.rc
	p.forgetConsoles()
	if p.plan.Allowed && rc.table.firstLeased.IsZero() {
		rc.table.firstLeased = p.plan.Now
	}
	for m := range p.plan.State.MachinesOn(rc.ServerID) {
		rc.table.machine(m.GetMeta().GetId())
	}
	for id, local := range rc.table.machines {
		m := p.plan.State.Machines.Get(id)
		if len(local.guests) == 0 && !reconcile.AssignedTo(m, rc.ServerID) && !reconcile.MigratesTo(m, rc.ServerID) {
			delete(rc.table.machines, id)
			continue
		}
		err := p.plan.Object(catalog.KindMachine, id, func() { p.planMachine(id, m, local) })
		if err != nil && len(local.guests) == 0 && p.plan.Allowed && reconcile.AssignedTo(m, rc.ServerID) {
			p.planReport(m, observation{state: stateFailed, reason: err.Error()})
		}
	}
	p.planStarts()
}

// planReport plans to write an observation to a machine's status, if they differ.
func (p *Pass) planReport(m *catalogv1.Machine, o observation) {
	if !p.rc.differs(o, m, p.plan.Now) {
		return
	}
	rc, name := p.rc, p.serverName()
	report := func(ctx context.Context) error { return rc.report(ctx, m, name, o) }
	p.plan.Add("status/"+m.GetMeta().GetId(), reconcile.Job{Step: "report", Run: report})
}

func (p *Pass) planMachine(id string, m *catalogv1.Machine, local *machine) {
	rc, key := p.rc, "machine/"+id
	if epoch := m.GetAssignment().GetEpoch(); reconcile.AssignedTo(m, rc.ServerID) && epoch != local.epoch {
		local.epoch, local.assignedAt, local.failures = epoch, p.plan.Now, failures{}
		p.plan.ResetBackoff(key)
	}
	seen := p.observeMachine(key, m, local)
	o, ok := observe(m, rc.ServerID, seen, p.plan.Allowed)
	o.prepared, o.lastFailure, o.crashes = p.preparedImage(m), local.crash, local.recentCrashes(p.plan.Now)
	if ok {
		p.planReport(m, explainShutdown(o, p.plan.State.Cluster, m))
	}
	p.planMigration(id, m, local)
	p.planArrival(id, m, local)
	step, epoch := nextForMachine(m, rc.ServerID, seen, p.plan.Allowed, p.plan.Now)
	p.planProtection(m, local, step, seen.disks)
	if step == noMachineStep || waitsForStandby(m, rc.ServerID, step, rc.table.protections[id] != nil) {
		return
	}
	key, j := p.machineJob(id, step, m, local.guests[epoch], seen)
	j.Step = step.String() + " " + strconv.FormatUint(epoch, 10) + j.Step
	if (step == start || step == restore) && p.plan.Running(key) == nil {
		p.starts[id] = j
		return
	}
	p.plan.Add(key, j)
}

// machineJob returns the job that executes a step, and the job's key. The job's Step field holds
// only a suffix, which distinguishes this job from other jobs for the same step. The caller
// completes the field by prepending the step name and the epoch.
func (p *Pass) machineJob(id string, step machineStep, m *catalogv1.Machine, g *guest, seen machineSeen) (key string, j reconcile.Job) {
	rc, key := p.rc, "machine/"+id
	switch step {
	case adopt:
		j.Run = func(ctx context.Context) error { return rc.adopt(ctx, id, m, g) }
	case start:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.start(ctx, m) }
	case pressPower:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.pressPower(ctx, g) }
	case pressAgain:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.pressAgain(ctx, g) }
	case kill:
		why := seen.disks.endReason
		if why == "" && g.isHalted(p.plan.Now) {
			why = processHalted
		}
		j.Urgent = true
		j.Run = func(ctx context.Context) error { return rc.kill(ctx, m, g, why) }
	case pause:
		j.Run = func(ctx context.Context) error { return rc.pause(ctx, g) }
	case resume:
		j.Run = func(ctx context.Context) error { return rc.resume(ctx, m, g) }
	case limit:
		// This job has its own key, so that the backoff after a failure does not delay the
		// machine's other jobs.
		key = "limits/" + id
		j.Step = fmt.Sprint(limitsOf(m))
		j.Run = func(ctx context.Context) error { return rc.limit(ctx, g, limitsOf(m)) }
	case forward:
		key = "ports/" + id
		j.Step = fmt.Sprint(portsOf(m))
		j.Run = func(ctx context.Context) error { return rc.forward(ctx, m, g) }
	case reloadSecrets:
		key = "secrets/" + id
		j.Step = secretsOf(m)
		j.Run = func(ctx context.Context) error { return rc.reloadSecrets(ctx, m, g) }
	case grow:
		key = "disks/" + id
		sizes := seen.disks.sizes
		j.Step = fmt.Sprint(sizes)
		j.Run = func(ctx context.Context) error { return rc.hotplug.growDisks(ctx, m, g, sizes) }
	case change:
		key = "devices/" + id
		c := record.PendingChange(m)
		j.Step = fmt.Sprint(c)
		j.Run = func(ctx context.Context) error { return rc.hotplug.changeGuest(ctx, m, g) }
	case check:
		c, st := p.plan.State.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()), p.plan.State
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.checkpoints.check(ctx, st, m, c) }
	case restore:
		c := p.plan.State.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId())
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.checkpoints.restore(ctx, m, c) }
	case receive:
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.migrations.receive(ctx, m) }
	case takeOver:
		j.Run = func(ctx context.Context) error { return rc.protector.takeOver(ctx, m) }
	case announceReady:
		j.Run = func(ctx context.Context) error { return rc.migrations.announceReceiver(ctx, m) }
	case resumeAfterMigration:
		j.Run = func(ctx context.Context) error { return rc.migrations.resumeGuest(ctx, g) }
	case reap:
		allowed := p.plan.Allowed
		j.Run = func(ctx context.Context) error { return rc.reap(ctx, m, g, allowed) }
	}
	return key, j
}

// observeMachine collects the observed state from which a machine's next step and status are
// computed.
func (p *Pass) observeMachine(key string, m *catalogv1.Machine, local *machine) machineSeen {
	seen := machineSeen{doing: local.doing}
	suspending := beingSuspended(p.plan.State, m)
	for _, g := range local.guests {
		g.noteStop(m, p.plan.Allowed, p.plan.Now)
		if g.phase.is == restored && m.GetRun().GetResume() == nil {
			_ = p.rc.table.transition(g, restoreSettled, "") // This transition is always valid here.
		}
		one := g.guestSeen
		one.suspending = suspending
		one.longPause = g.status.State != hypervisor.Running && p.plan.Now.Sub(g.statusSince) >= briefPause
		seen.guests = append(seen.guests, one)
	}
	if seen.disks = p.observeDisks(m); p.rc.table.isHandingOver(m.GetMeta().GetId()) {
		seen.disks = disksSeen{waitReason: "its volumes are moving to another server"} // The detach is intentional.
	}
	seen.disks.pluggable = len(local.guests) > 0 && p.hasPluggableDisk(m)
	if why, err := p.missingPrerequisite(m); why != "" && len(local.guests) == 0 {
		seen.disks.ready, seen.disks.waitReason = false, cmp.Or(seen.disks.waitReason, why)
		if err != nil {
			seen.failure = err.Error()
		}
	}
	seen.orderBlocker = p.startOrderBlocker(m, local)
	switch {
	case seen.disks.waitReason == "" || len(local.guests) == 0:
		local.waitingSince = time.Time{}
	case local.waitingSince.IsZero():
		local.waitingSince = p.plan.Now
	}
	if len(local.guests) > 0 && !seen.disks.full && p.plan.Now.Sub(local.waitingSince) < diskWaitGrace {
		seen.disks.waitReason = ""
	}
	if retryAt, err := p.plan.Failure(key); err != nil {
		seen.failure, seen.retryAt = err.Error(), retryAt
	}
	if local.crashes > 0 && p.plan.Now.Before(local.restartAt) {
		seen.failure, seen.retryAt = local.crash, local.restartAt
	}
	if running := p.plan.Running(key); running != nil && running.Cancelable {
		seen.failure = "" // A start is in progress.
	}
	return seen
}

// missingPrerequisite describes what this server still needs before it can run a machine. It
// returns "" if nothing is missing. The error is set if an image has failed to unpack.
func (p *Pass) missingPrerequisite(m *catalogv1.Machine) (string, error) {
	for _, id := range p.plan.State.ImagesToRun(m) {
		if why, err := p.images.Preparation(id); why != "" {
			return why, err
		}
	}
	if record.IsContainer(m) {
		return "", nil
	}
	_, failure := p.plan.Failure("probe")
	if _, err := p.rc.probedLocked(failure); errors.Is(err, errNotProbed) {
		return err.Error(), nil
	}
	return "", nil
}

// differs reports whether writing an observation would change the machine's record.
func (rc *Reconciler) differs(o observation, m *catalogv1.Machine, now time.Time) bool {
	probe := &catalogv1.Machine{Assignment: &catalogv1.Assignment{Epoch: m.GetAssignment().GetEpoch()}, Status: m.GetStatus()}
	return o.apply(probe, rc.ServerID, now)
}

// report writes an observation to the machine's record and emits an event. It does neither if the
// machine's epoch, desired state or status has changed since the observation was made.
//
// Stale observations are harmful. For example, in an outdated catalog view, a machine that has just
// powered itself off appears to need starting. Likewise, if a restarting machine were reported as
// stopped, it would be assigned to another server.
func (rc *Reconciler) report(ctx context.Context, seen *catalogv1.Machine, serverName string, o observation) error {
	var old *catalogv1.MachineStatus
	m, err := rc.Store.Machines.Update(ctx, seen.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		if !reconcile.AssignedAt(m, rc.ServerID, seen.GetAssignment().GetEpoch()) ||
			desiredHere(rc.View.State().Cluster, m) != record.DesiredHere(seen) ||
			!proto.Equal(m.GetStatus(), seen.GetStatus()) {
			return reconcile.ErrStale
		}
		old = record.ReportedStatus(m)
		if !o.apply(m, rc.ServerID, rc.Now()) {
			return reconcile.ErrStale
		}
		return nil
	})
	if err != nil {
		return reconcile.UpdateError(fmt.Sprintf("report machine state %v", o.state), err)
	}
	rc.Emit(ctx, statusEvent(m, old, serverName))
	return nil
}

// connect returns a handle for a guest that was found running. It reuses the handle of an earlier attempt to adopt
// the guest, because QEMU's monitor serves one connection, and would never answer a second.
func (g *guest) connect(ctx context.Context) (hypervisor.Guest, error) {
	if g.connection == nil || chans.IsClosed(g.connection.Done()) {
		handle, err := g.driver.Adopt(ctx, g.id)
		if err != nil {
			return nil, err
		}
		g.connection = handle
	}
	return g.connection, nil
}

// adopt connects to a guest that was found running.
func (rc *Reconciler) adopt(ctx context.Context, id string, m *catalogv1.Machine, g *guest) error {
	ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
	defer cancel()
	handle, err := g.connect(ctx)
	if errors.Is(err, os.ErrNotExist) {
		rc.ports.Close(g.id) // An earlier attempt may have opened them.
		rc.launcher.releaseDevices(g.id)
		rc.table.mu.Lock()
		defer rc.table.mu.Unlock()
		delete(rc.table.machine(id).guests, g.epoch)
		return nil
	}
	if err != nil {
		return fmt.Errorf("adopt guest %s: %w", g.id, err)
	}
	if m != nil {
		if _, err := rc.ports.Open(ctx, m, g.id); err != nil {
			rc.Log.Warn("failed to forward published ports to guest", "machine", m.GetMeta().GetName(), "err", err)
		}
	}
	status, err := handle.Status(ctx)
	if err != nil {
		return fmt.Errorf("adopt guest %s: %w", g.id, err)
	}
	rc.table.mu.Lock()
	g.found, g.limits.unknown, g.ports.unknown, g.secrets.unknown, g.hardware.recheck, g.info = true, true, true, true,
		true, m.GetStatus().GetGuest()
	g.hardware.reported = m.GetStatus().GetDiskSizes()
	// Migrations and checkpoints need the acceleration. The status lacks it if the previous daemon
	// exited just after it had started the guest.
	g.acceleration = driverAcceleration(m.GetStatus().GetAcceleration())
	if slices.Contains(g.driver.Capabilities().Kinds, hypervisor.KindXenDomain) {
		g.acceleration = hypervisor.Xen
	}
	if status.State == hypervisor.Receiving || status.Reason == hypervisor.ByRequest && !staysPaused(m) {
		_ = rc.table.transition(g, receiveBegan, "") // The job that paused the guest no longer exists.
	}
	rc.table.mu.Unlock()
	rc.table.markAdopted(ctx, g, handle, status)
	rc.table.update(func() { g.held = g.trackable })
	return nil
}

// start starts the guest of a machine whose disks are all ready.
func (rc *Reconciler) start(ctx context.Context, m *catalogv1.Machine) error {
	id, epoch := m.GetMeta().GetId(), m.GetAssignment().GetEpoch()
	by, accel, err := rc.driverFor(m)
	if err != nil {
		return err
	}
	probe, _ := rc.probed() // Containers, Xen domains and other architectures need no probe.
	m, err = rc.launcher.recordStarting(ctx, id, epoch, rc.launcher.hardwareOn(accel, probe.QEMU))
	if err != nil {
		return err
	}
	g := newGuest(GuestID(id, epoch), by, guestSeen{
		epoch: epoch, acceleration: accel, limits: limitsSeen{unknown: limitsOf(m) != hypervisor.Limits{}},
	})
	spec, err := rc.launcher.spec(ctx, m, g)
	defer closeDevices(spec.Networks...)
	if err == nil {
		var handle hypervisor.Guest
		if handle, err = by.Start(ctx, spec); err == nil {
			rc.table.markAdopted(ctx, g, handle, hypervisor.Status{
				State: hypervisor.Running, Unhealthy: spec.Container != nil && spec.Container.Health != nil,
			})
			if why := rc.table.addStarted(id, g); why != "" {
				rc.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-restarted", why))
			}
			return nil
		}
	}
	rc.launcher.cleanUp(g)
	return fmt.Errorf("start guest: %w", err)
}

// kindOf returns the kind of guest that runs with the given acceleration.
func kindOf(a hypervisor.Acceleration) hypervisor.Kind {
	switch a {
	case hypervisor.Host:
		return hypervisor.KindContainer
	case hypervisor.Xen:
		return hypervisor.KindXenDomain
	}
	return hypervisor.KindVM
}

// driverFor returns the driver and the acceleration with which this server runs a machine.
func (rc *Reconciler) driverFor(m *catalogv1.Machine) (hypervisor.Hypervisor, hypervisor.Acceleration, error) {
	accel, err := rc.accelerationFor(m)
	if err != nil {
		return nil, "", err
	}
	driver := rc.drivers.For(kindOf(accel))
	if driver == nil {
		return nil, "", fmt.Errorf("this server has no driver that can run a %s", kindOf(accel))
	}
	return driver, accel, nil
}

// accelerationFor returns the acceleration with which this server boots a machine.
func (rc *Reconciler) accelerationFor(m *catalogv1.Machine) (hypervisor.Acceleration, error) {
	st := rc.View.State()
	platform, server := workload.PlatformOf(st, m), st.Servers.Get(rc.ServerID)
	switch {
	case record.IsContainer(m):
		return hypervisor.Host, nil
	case platform.OnlyXen || platform.UsesXen(server):
		if workload.Demand(st, m).NoXen { // A restart in place has not passed through placement.
			return "", errors.New("a cluster admin has not allowed direct kernel boot on Xen for the project")
		}
		return hypervisor.Xen, nil
	case !platform.Native(server):
		return hypervisor.TCG, nil
	}
	probe, err := rc.probed()
	if err != nil {
		return "", err
	}
	switch {
	case m.GetSpec().GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG:
		return hypervisor.TCG, nil
	case probe.Acceleration == hypervisor.KVM:
		return hypervisor.KVM, nil
	case hardware.RequiresKVM(m.GetSpec()):
		return "", fmt.Errorf("the machine requires KVM, which is unavailable on this server: %s", probe.Reason)
	case hardware.KeepsAcceleration(m):
		return "", fmt.Errorf("KVM is unavailable on this server (%s), and %w", probe.Reason, placement.ErrWasAccelerated)
	}
	return hypervisor.TCG, nil // This includes dom0, which has no KVM.
}

// limit applies resource limits to a guest. If the server or the guest does not support a limit,
// the machine's status reports that. An unsupported limit is not retried until the limits change.
func (rc *Reconciler) limit(ctx context.Context, g *guest, limits hypervisor.Limits) error {
	detail := ""
	limiter, err := hypervisor.As[hypervisor.Limiter](g.handle)
	if err == nil {
		err = limiter.SetLimits(ctx, limits)
	}
	switch {
	case errors.Is(err, hypervisor.ErrUnsupported):
		detail = err.Error()
	case err != nil:
		return fmt.Errorf("set the guest's resource limits: %w", err)
	}
	rc.table.update(func() { g.limits.set, g.limits.unknown, g.limits.detail = limits, false, detail })
	return nil
}

// forward applies the currently published ports to a running guest.
func (rc *Reconciler) forward(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	ports, err := rc.ports.Open(ctx, m, g.id)
	if chans.IsClosed(g.handle.Done()) { // reap may have run already, and the stale addresses would hide the next guest's.
		rc.ports.Close(g.id)
		return nil
	}
	if err == nil {
		ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
		defer cancel()
		var publisher hypervisor.Publisher
		if publisher, err = hypervisor.As[hypervisor.Publisher](g.handle); err == nil {
			err = publisher.SetPorts(ctx, ports)
		}
	}
	if err != nil {
		return fmt.Errorf("publish ports: %w", err)
	}
	rc.table.update(func() { g.ports.set, g.ports.unknown = portsOf(m), false })
	return nil
}

// reloadSecrets notifies a guest of the secret versions that the machine's record lists.
func (rc *Reconciler) reloadSecrets(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
	defer cancel()
	listener, err := hypervisor.As[hypervisor.SecretReloader](g.handle)
	if err == nil {
		err = listener.ReloadSecrets(ctx, m.GetSpec().GetContainer().GetReloadSignal())
	}
	if err != nil {
		return fmt.Errorf("notify guest of changed secrets: %w", err)
	}
	rc.table.update(func() { g.secrets = secretsSeen{notified: secretsOf(m)} })
	return nil
}

// withHypervisorTimeout returns a context that bounds one hypervisor request. A hung request must
// not block the machine's next job, which may be to kill the guest.
func withHypervisorTimeout(ctx context.Context, tick time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, hypervisorTimeoutTicks*tick)
}
