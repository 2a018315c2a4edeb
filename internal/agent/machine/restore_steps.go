package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/checkpoint"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	device "github.com/argon-cluster/argon/internal/volume"
)

// This file resumes machines from checkpoints.

// unusableError reports that a checkpoint is permanently unusable.
type unusableError struct{ error }

func (e unusableError) Unwrap() error { return e.error }

// check verifies the entire memory image of the checkpoint that a machine resumes from, and then
// requests a rollback of its disks. Nothing is changed before verification succeeds, so a corrupt
// checkpoint does no harm.
func (cp *checkpoints) check(ctx context.Context, st *catalog.State, m *catalogv1.Machine, c *catalogv1.Checkpoint) error {
	err := cp.checkMemory(ctx, st, m, c)
	if err == nil {
		err = cp.rollDisksBack(ctx, m, c)
	}
	var permanent unusableError
	if errors.As(err, &permanent) {
		return cp.refuse(ctx, m, permanent)
	}
	return err
}

func (cp *checkpoints) checkMemory(ctx context.Context, st *catalog.State, m *catalogv1.Machine, c *catalogv1.Checkpoint) error {
	if c == nil {
		return unusableError{errors.New("checkpoint no longer exists")}
	}
	if why := workload.Unusable(st, c); why != "" {
		return unusableError{fmt.Errorf("checkpoint %s: %s", c.GetMeta().GetName(), why)}
	}
	return cp.withMemory(ctx, m, c, "checked", func(r io.Reader) error {
		_, err := io.Copy(io.Discard, r)
		return err
	})
}

// withMemory passes a reader for a checkpoint's memory to the given callback. It reports the
// progress in the machine's status. The string argument names the activity in that report, such as
// "checked" or "read".
func (cp *checkpoints) withMemory(
	ctx context.Context, m *catalogv1.Machine, c *catalogv1.Checkpoint, what string, use func(io.Reader) error,
) error {
	conn, err := cp.connectMemory(ctx, c)
	if err != nil {
		return err
	}
	defer conn.Close()
	dev, err := conn.LocalDevice()
	if err != nil {
		return err
	}
	limit := 2 * workload.MemoryVolumeBytes(record.AsStarted(c.GetMachine()))
	r, err := checkpoint.NewReader(checkpoint.NewSource(ctx, dev), record.OriginalID(c), limit)
	if err == nil {
		defer r.Close()
		defer cp.table.setActivity(m.GetMeta().GetId(), "")
		err = use(&progressReader{
			Reader: r, now: cp.Now, total: c.GetMemoryBytes(), lastReport: cp.Now(),
			report: func(progress string) {
				cp.table.setActivity(m.GetMeta().GetId(),
					fmt.Sprintf("memory of checkpoint %s is being %s: %s", c.GetMeta().GetName(), what, progress))
			},
		})
	}
	if errors.Is(err, checkpoint.ErrDamaged) || errors.Is(err, device.ErrDamaged) || errors.Is(err, checkpoint.ErrVersion) {
		return unusableError{fmt.Errorf("checkpoint %s: %w", c.GetMeta().GetName(), err)}
	}
	return err
}

// progressReader is a reader that periodically reports its progress.
type progressReader struct {
	io.Reader
	now         func() time.Time
	report      func(progress string)
	done, total uint64
	lastReport  time.Time
}

// Read implements io.Reader.
func (f *progressReader) Read(p []byte) (int, error) {
	n, err := f.Reader.Read(p)
	f.done += uint64(n)
	if now := f.now(); now.Sub(f.lastReport) >= reconcile.ProgressInterval {
		f.lastReport = now
		f.report(fmt.Sprintf("%s of %s", humanize.IBytes(f.done), humanize.IBytes(f.total)))
	}
	return n, err
}

// rollDisksBack marks the checkpoint's memory as verified and, in the same transaction, requests a
// rollback of the disks to the checkpoint's snapshots.
func (cp *checkpoints) rollDisksBack(ctx context.Context, m *catalogv1.Machine, c *catalogv1.Checkpoint) error {
	for {
		now, err := cp.Store.Machines.Get(ctx, m.GetMeta().GetId())
		if err != nil {
			return err
		}
		if !cp.stillCurrent(now, m) || now.GetRun().GetResume().GetVerified() {
			return reconcile.ErrStale
		}
		now.Run.Resume.Verified = true
		txn := cp.Store.Txn().Put(now)
		for _, id := range now.GetSpec().GetVolumeIds() {
			snapshot, ok := c.GetSnapshots()[id]
			if !ok {
				continue
			}
			v, err := cp.Store.Volumes.Get(ctx, id)
			if err != nil {
				return err
			}
			if s := record.Snapshot(v, snapshot); !record.Taken(s) {
				return unusableError{
					fmt.Errorf("checkpoint %s: snapshot of disk %s no longer exists",
						c.GetMeta().GetName(), v.GetMeta().GetName()),
				}
			}
			v.RollbackTo = snapshot
			txn.Put(v)
		}
		if err := txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			return err
		}
	}
}

// stillCurrent reports whether the machine's assignment and resume request are unchanged. It
// compares the machine's latest record (the first argument) with the earlier record m.
func (cp *checkpoints) stillCurrent(now, m *catalogv1.Machine) bool {
	return reconcile.AssignedAt(now, cp.ServerID, m.GetAssignment().GetEpoch()) && record.ToRun(now) &&
		now.GetRun().GetResume() != nil && now.GetRun().GetResume().GetCheckpointId() == m.GetRun().GetResume().GetCheckpointId()
}

// refuse ends a request to resume from an unusable checkpoint. If the machine is being recovered
// after a failure and its policy allows it, the machine boots from its disks instead. If the
// checkpoint is from a suspend, the machine stays suspended. If a user requested the resume, the
// machine is stopped.
func (cp *checkpoints) refuse(ctx context.Context, m *catalogv1.Machine, why error) error {
	var what string
	bounded, cancel := reconcile.WriteContext(ctx, cp.Store)
	defer cancel()
	_, err := cp.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
		if !cp.stillCurrent(now, m) {
			return reconcile.ErrStale
		}
		switch {
		case now.GetRun().GetResume().GetBootOnFailure():
			what, now.Run.Resume = "booting the machine instead", nil
		case record.ForSuspend(cp.View.State().Checkpoints.Get(now.GetRun().GetResume().GetCheckpointId())):
			what, now.Run.Desired = "the machine stays suspended", argonv1.DesiredState_DESIRED_STATE_SUSPENDED
		case now.GetRun().GetResume().GetVerified():
			what, now.Run.Resume, now.Run.Desired = "the machine was not started, and its disks were rolled back to the checkpoint",
				nil, argonv1.DesiredState_DESIRED_STATE_STOPPED
			observation{state: stateStopping, reason: why.Error()}.apply(now, cp.ServerID, cp.Now())
		default:
			what, now.Run.Resume, now.Run.Desired = "the machine was not started or changed", nil,
				argonv1.DesiredState_DESIRED_STATE_STOPPED
			observation{state: stateStopping, reason: why.Error()}.apply(now, cp.ServerID, cp.Now())
		}
		return nil
	})
	if err != nil {
		return reconcile.UpdateError("save the resume failure in the catalog", err)
	}
	cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-not-resumed", fmt.Sprintf("%v: %s", why, what)))
	return nil
}

// restore creates a guest from a checkpoint's memory. The resume request is cleared immediately
// before the vCPUs start. Until then the checkpoint holds the machine's authoritative state;
// afterwards the running guest does.
func (cp *checkpoints) restore(ctx context.Context, m *catalogv1.Machine, c *catalogv1.Checkpoint) error {
	id, epoch := m.GetMeta().GetId(), m.GetAssignment().GetEpoch()
	m, err := cp.launcher.recordStarting(ctx, id, epoch, func(*catalogv1.Machine) *argonv1.Hardware { return record.HardwareAt(m, c) })
	if err != nil {
		return err
	}
	accel := driverAcceleration(c.GetPlatform().GetAcceleration())
	g := newGuest(GuestID(id, epoch), cp.drivers.For(kindOf(accel)), guestSeen{
		epoch: epoch, acceleration: accel, phase: guestPhase{restored, c.GetMeta().GetId()},
	})
	spec, err := cp.launcher.spec(ctx, m, g)
	defer closeDevices(spec.Networks...)
	if err == nil {
		spec.Machine = c.GetPlatform().GetMachineType()
		err = cp.withMemory(ctx, m, c, "read", func(r io.Reader) error {
			restorer, err := hypervisor.As[hypervisor.Restorer](g.driver)
			if err == nil {
				g.handle, err = restorer.Restore(ctx, spec, r)
			}
			return err
		})
	}
	if err != nil {
		if g.handle != nil {
			err = errors.Join(err, g.handle.Kill(context.WithoutCancel(ctx)))
		}
		cp.launcher.cleanUp(g)
		// The memory can be corrupted after verification. A failover must not keep trying to load it for any reason.
		if errors.As(err, new(unusableError)) || m.GetRun().GetResume().GetBootOnFailure() && ctx.Err() == nil {
			return cp.refuse(ctx, m, err)
		}
		return fmt.Errorf("resume from checkpoint %s: %w", c.GetMeta().GetName(), err)
	}
	err = cp.consume(ctx, m, c, g)
	if errors.Is(err, reconcile.ErrStale) {
		return err
	}
	status := hypervisor.Status{State: hypervisor.Running}
	if err != nil {
		status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}
	}
	cp.table.markAdopted(ctx, g, g.handle, status)
	cp.table.mu.Lock()
	defer cp.table.mu.Unlock()
	if err != nil {
		_ = cp.table.transition(g, restoreSettled, "")
	}
	cp.table.machine(id).guests[epoch] = g
	return err
}

// consume clears the resume request and then resumes the guest. While the outcome of that write is
// unknown, the guest stays paused.
func (cp *checkpoints) consume(ctx context.Context, m *catalogv1.Machine, c *catalogv1.Checkpoint, g *guest) error {
	for {
		bounded, cancel := reconcile.WriteContext(ctx, cp.Store)
		_, err := cp.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *catalogv1.Machine) error {
			if now.GetRun().GetResume() == nil && reconcile.AssignedAt(now, cp.ServerID, m.GetAssignment().GetEpoch()) {
				return catalog.ErrUnchanged // An earlier attempt with an unknown outcome was committed.
			}
			if !cp.stillCurrent(now, m) {
				return reconcile.ErrStale
			}
			now.Run.Resume = nil
			return nil
		})
		cancel()
		switch {
		case err == nil:
			if err := cp.resumeGuest(ctx, g, guestPause{machine: m, since: c.GetTaken().AsTime()}); err != nil {
				cp.Log.Warn("failed to resume guest; will retry", "guest", g.id, "err", err)
			}
			cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-resumed",
				fmt.Sprintf("resumed from the checkpoint taken at %s", c.GetTaken().AsTime().UTC().Format("2006-01-02 15:04:05 MST"))))
			return nil
		case errors.Is(err, reconcile.ErrStale), errors.Is(err, catalog.ErrNotFound):
			killed := g.handle.Kill(context.WithoutCancel(ctx))
			cp.launcher.cleanUp(g)
			return errors.Join(reconcile.ErrStale, killed)
		}
		if backoff.Sleep(ctx, reconcile.StaleRetryDelay) != nil {
			return err // A later pass finds the guest and reads the outcome from the record.
		}
	}
}
