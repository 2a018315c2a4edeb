package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/checkpoint"
)

// This file resumes machines from checkpoints.

// unusableError reports that a checkpoint is permanently unusable.
type unusable struct{ error }

func (e unusable) Unwrap() error { return e.error }

// check verifies the entire memory image of the checkpoint that a machine resumes from, and then
// requests a rollback of its disks. Nothing is changed before verification succeeds, so a corrupt
// checkpoint does no harm.
func (cp *checkpoints) check(ctx context.Context, st *catalog.State, m *argonv1.Machine, c *argonv1.Checkpoint) error {
	err := cp.checkMemory(ctx, st, m, c)
	if err == nil {
		err = cp.rollDisksBack(ctx, m, c)
	}
	var useless unusable
	if errors.As(err, &useless) {
		return cp.refuse(ctx, m, useless)
	}
	return err
}

func (cp *checkpoints) checkMemory(ctx context.Context, st *catalog.State, m *argonv1.Machine, c *argonv1.Checkpoint) error {
	if c == nil {
		return unusable{errors.New("checkpoint no longer exists")}
	}
	if why := machines.Unusable(st, c); why != "" {
		return unusable{fmt.Errorf("checkpoint %s: %s", c.GetMeta().GetName(), why)}
	}
	return cp.withMemory(ctx, m, c, "checked", func(r io.Reader) error {
		_, err := io.Copy(io.Discard, r)
		return err
	})
}

// withMemory calls use with a reader for a checkpoint's memory. Progress is reported in the
// machine's status, with what as the verb.
func (cp *checkpoints) withMemory(ctx context.Context, m *argonv1.Machine, c *argonv1.Checkpoint, what string, use func(io.Reader) error) error {
	conn, err := cp.connectMemory(ctx, c)
	if err != nil {
		return err
	}
	defer conn.Close()
	dev, err := conn.LocalDevice()
	if err != nil {
		return err
	}
	r, err := checkpoint.NewReader(checkpoint.NewSource(ctx, dev), c.GetMeta().GetId())
	if err == nil {
		defer r.Close()
		defer cp.table.say(m.GetMeta().GetId(), "")
		err = use(&followed{
			Reader: r, now: cp.Now, total: c.GetMemoryBytes(), told: cp.Now(),
			tell: func(far string) {
				cp.table.say(m.GetMeta().GetId(), fmt.Sprintf("memory of checkpoint %s is being %s: %s", c.GetMeta().GetName(), what, far))
			},
		})
	}
	if errors.Is(err, checkpoint.ErrDamaged) || errors.Is(err, checkpoint.ErrVersion) {
		return unusable{fmt.Errorf("checkpoint %s: %w", c.GetMeta().GetName(), err)}
	}
	return err
}

// progressReader is a reader that periodically reports its progress.
type followed struct {
	io.Reader
	now         func() time.Time
	tell        func(far string)
	done, total uint64
	told        time.Time
}

// Read implements io.Reader.
func (f *followed) Read(p []byte) (int, error) {
	n, err := f.Reader.Read(p)
	f.done += uint64(n)
	if now := f.now(); now.Sub(f.told) >= reconcile.ProgressInterval {
		f.told = now
		f.tell(fmt.Sprintf("%s of %s", humanize.IBytes(f.done), humanize.IBytes(f.total)))
	}
	return n, err
}

// rollDisksBack marks the checkpoint's memory as verified and, in the same transaction, requests a
// rollback of the disks to the checkpoint's snapshots.
func (cp *checkpoints) rollDisksBack(ctx context.Context, m *argonv1.Machine, c *argonv1.Checkpoint) error {
	for {
		now, err := cp.Store.Machines.Get(ctx, m.GetMeta().GetId())
		if err != nil {
			return err
		}
		if !cp.still(now, m) || now.GetRun().GetResume().GetVerified() {
			return reconcile.ErrOvertaken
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
				return unusable{fmt.Errorf("checkpoint %s: snapshot of disk %s no longer exists", c.GetMeta().GetName(), v.GetMeta().GetName())}
			}
			v.RollbackTo = snapshot
			txn.Put(v)
		}
		if err := txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			return err
		}
	}
}

// stillCurrent reports whether the record now still has the same resume request as m.
func (cp *checkpoints) still(now, m *argonv1.Machine) bool {
	return reconcile.AssignedTo(now, cp.ServerID) && now.GetAssignment().GetEpoch() == m.GetAssignment().GetEpoch() && record.ToRun(now) &&
		now.GetRun().GetResume() != nil && now.GetRun().GetResume().GetCheckpointId() == m.GetRun().GetResume().GetCheckpointId()
}

// refuse ends a request to resume from an unusable checkpoint. The machine boots if it was lost and
// its policy allows that fallback. It stays suspended if the checkpoint is from a suspend, and is
// stopped if a user requested the resume.
func (cp *checkpoints) refuse(ctx context.Context, m *argonv1.Machine, why error) error {
	var what string
	bounded, cancel := reconcile.WriteContext(ctx)
	defer cancel()
	_, err := cp.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
		if !cp.still(now, m) {
			return reconcile.ErrOvertaken
		}
		switch {
		case now.GetRun().GetResume().GetBootOnFailure():
			what, now.Run.Resume = "booting the machine instead", nil
		case record.ForSuspend(cp.View.State().Checkpoints.Get(now.GetRun().GetResume().GetCheckpointId())):
			what, now.Run.Desired = "the machine stays suspended", argonv1.DesiredState_DESIRED_STATE_SUSPENDED
		case now.GetRun().GetResume().GetVerified():
			what, now.Run.Resume, now.Run.Desired = "the machine was not started, and its disks were rolled back to the checkpoint", nil, argonv1.DesiredState_DESIRED_STATE_STOPPED
			observation{state: stateStopping, reason: why.Error()}.apply(now, cp.ServerID, cp.Now())
		default:
			what, now.Run.Resume, now.Run.Desired = "the machine was not started or changed", nil, argonv1.DesiredState_DESIRED_STATE_STOPPED
			observation{state: stateStopping, reason: why.Error()}.apply(now, cp.ServerID, cp.Now())
		}
		return nil
	})
	if errors.Is(err, reconcile.ErrOvertaken) || errors.Is(err, catalog.ErrNotFound) {
		return reconcile.ErrOvertaken
	}
	if err != nil {
		return fmt.Errorf("record resume failure: %w", err)
	}
	cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-not-resumed", fmt.Sprintf("%v: %s", why, what)))
	return nil
}

// restore creates a guest from a checkpoint's memory. The resume request is cleared immediately
// before the vCPUs start. Until then the saved memory is authoritative, and afterwards the guest
// is.
func (cp *checkpoints) restore(ctx context.Context, m *argonv1.Machine, c *argonv1.Checkpoint) error {
	id, number := m.GetMeta().GetId(), m.GetAssignment().GetEpoch()
	m, err := cp.launcher.announce(ctx, id, number, func(*argonv1.Machine) *argonv1.Hardware { return record.HardwareAt(m, c) })
	if err != nil {
		return err
	}
	accel := hypervisor.Acceleration(record.Word(c.GetPlatform().GetAcceleration()))
	g := newGuest(GuestID(id, number), cp.drivers.For(kindOf(m)), guestSeen{epoch: number, acceleration: accel, phase: guestPhase{restored, c.GetMeta().GetId()}})
	spec, err := cp.launcher.spec(ctx, m, g)
	defer closeDevices(spec.Networks...)
	if err == nil {
		spec.Machine = c.GetPlatform().GetMachineType()
		err = cp.withMemory(ctx, m, c, "read", func(r io.Reader) error {
			restorer, err := hypervisor.As[hypervisor.Restorer](g.by)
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
		cp.launcher.clearAway(g)
		var useless unusable
		if errors.As(err, &useless) { // The memory was corrupted after verification.
			return cp.refuse(ctx, m, useless)
		}
		return fmt.Errorf("resume from checkpoint %s: %w", c.GetMeta().GetName(), err)
	}
	err = cp.consume(ctx, m, c, g)
	if errors.Is(err, reconcile.ErrOvertaken) {
		return err
	}
	status := hypervisor.Status{State: hypervisor.Running}
	if err != nil {
		status = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}
	}
	cp.table.take(ctx, g, g.handle, status)
	cp.table.mu.Lock()
	defer cp.table.mu.Unlock()
	if err != nil {
		_ = cp.table.turn(g, recordCounts, "")
	}
	cp.table.machine(id).guests[number] = g
	return err
}

// consume clears the resume request and then resumes the guest. While the outcome of that write is
// unknown, the guest stays paused.
func (cp *checkpoints) consume(ctx context.Context, m *argonv1.Machine, c *argonv1.Checkpoint, g *guest) error {
	for {
		bounded, cancel := reconcile.WriteContext(ctx)
		_, err := cp.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
			if now.GetRun().GetResume() == nil && reconcile.AssignedTo(now, cp.ServerID) && now.GetAssignment().GetEpoch() == m.GetAssignment().GetEpoch() {
				return catalog.ErrUnchanged // An earlier attempt with an unknown outcome was committed.
			}
			if !cp.still(now, m) {
				return reconcile.ErrOvertaken
			}
			now.Run.Resume = nil
			return nil
		})
		cancel()
		switch {
		case err == nil:
			if err := cp.letGoOn(ctx, g, stop{machine: m, since: c.GetTaken().AsTime()}); err != nil {
				cp.Log.Warn("failed to resume guest; will retry", "guest", g.id, "err", err)
			}
			cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-resumed",
				fmt.Sprintf("resumed from the checkpoint taken at %s", c.GetTaken().AsTime().UTC().Format("2006-01-02 15:04:05 MST"))))
			return nil
		case errors.Is(err, reconcile.ErrOvertaken), errors.Is(err, catalog.ErrNotFound):
			killed := g.handle.Kill(context.WithoutCancel(ctx))
			cp.launcher.clearAway(g)
			return errors.Join(reconcile.ErrOvertaken, killed)
		}
		select {
		case <-ctx.Done(): // A later pass finds the guest and reads the outcome from the record.
			return err
		case <-time.After(reconcile.OvertakenPause):
		}
	}
}
