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

// This file makes machines go on from checkpoints.

// unusable is why nothing can go on from a checkpoint, now or later.
type unusable struct{ error }

func (e unusable) Unwrap() error { return e.error }

// check reads the whole memory of the checkpoint that a machine is to go on from
// and has its disks made what they were. Before that nothing of the machine is
// changed: a damaged checkpoint costs nothing.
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
		return unusable{errors.New("the checkpoint is gone")}
	}
	if why := machines.Unusable(st, c); why != "" {
		return unusable{fmt.Errorf("checkpoint %s: %s", c.GetMeta().GetName(), why)}
	}
	return cp.withMemory(ctx, m, c, "checked", func(r io.Reader) error {
		_, err := io.Copy(io.Discard, r)
		return err
	})
}

// withMemory reads a checkpoint's memory for a machine. what is done with it is told
// in the machine's status.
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
				cp.table.say(m.GetMeta().GetId(), fmt.Sprintf("the memory of checkpoint %s is %s: %s", c.GetMeta().GetName(), what, far))
			},
		})
	}
	if errors.Is(err, checkpoint.ErrDamaged) || errors.Is(err, checkpoint.ErrVersion) {
		return unusable{fmt.Errorf("checkpoint %s: %w", c.GetMeta().GetName(), err)}
	}
	return err
}

// followed is a reader that tells now and then how far it is.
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

// rollDisksBack records that the memory was found whole, and, in the same change,
// tells the disks of the checkpoint to be what they were.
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
				return unusable{fmt.Errorf("checkpoint %s: the snapshot of its disk %s is gone", c.GetMeta().GetName(), v.GetMeta().GetName())}
			}
			v.RollbackTo = snapshot
			txn.Put(v)
		}
		if err := txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			return err
		}
	}
}

// still reports whether a machine's record gives the same order as it did.
func (cp *checkpoints) still(now, m *argonv1.Machine) bool {
	return reconcile.AssignedTo(now, cp.ServerID) && now.GetAssignment().GetEpoch() == m.GetAssignment().GetEpoch() && record.ToRun(now) &&
		now.GetRun().GetResume() != nil && now.GetRun().GetResume().GetCheckpointId() == m.GetRun().GetResume().GetCheckpointId()
}

// refuse ends the order to go on from a checkpoint that can't be used. The
// machine is started, if it was lost and its policy falls back to that; stopped,
// if somebody asked for it; and stays suspended if there is nothing else of it.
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
			what, now.Run.Resume = "it is started instead", nil
		case record.ForSuspend(cp.View.State().Checkpoints.Get(now.GetRun().GetResume().GetCheckpointId())):
			what, now.Run.Desired = "it stays suspended", argonv1.DesiredState_DESIRED_STATE_SUSPENDED
		case now.GetRun().GetResume().GetVerified():
			what, now.Run.Resume, now.Run.Desired = "nothing was started, and its disks are those of the checkpoint", nil, argonv1.DesiredState_DESIRED_STATE_STOPPED
			observation{state: stateStopping, reason: why.Error()}.apply(now, cp.ServerID, cp.Now())
		default:
			what, now.Run.Resume, now.Run.Desired = "nothing was started or changed", nil, argonv1.DesiredState_DESIRED_STATE_STOPPED
			observation{state: stateStopping, reason: why.Error()}.apply(now, cp.ServerID, cp.Now())
		}
		return nil
	})
	if errors.Is(err, reconcile.ErrOvertaken) || errors.Is(err, catalog.ErrNotFound) {
		return reconcile.ErrOvertaken
	}
	if err != nil {
		return fmt.Errorf("record that the machine can't go on from its checkpoint: %w", err)
	}
	cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_ERROR, "machine-not-resumed", fmt.Sprintf("%v: %s", why, what)))
	return nil
}

// restore makes a guest of a checkpoint's memory. The order is consumed right
// before its processors run: until then it is the memory that counts, from then
// on the guest.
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
		if errors.As(err, &useless) { // it was whole when it was checked
			return cp.refuse(ctx, m, useless)
		}
		return fmt.Errorf("go on from checkpoint %s: %w", c.GetMeta().GetName(), err)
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

// consume takes the order off the record, and lets the guest run. Where nobody
// can tell whether that was recorded, the guest stands still until it is known.
func (cp *checkpoints) consume(ctx context.Context, m *argonv1.Machine, c *argonv1.Checkpoint, g *guest) error {
	for {
		bounded, cancel := reconcile.WriteContext(ctx)
		_, err := cp.Store.Machines.Update(bounded, m.GetMeta().GetId(), func(now *argonv1.Machine) error {
			if now.GetRun().GetResume() == nil && reconcile.AssignedTo(now, cp.ServerID) && now.GetAssignment().GetEpoch() == m.GetAssignment().GetEpoch() {
				return catalog.ErrUnchanged // an attempt whose outcome was not known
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
				cp.Log.Warn("a guest does not go on; it is tried again", "guest", g.id, "err", err)
			}
			cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-resumed",
				fmt.Sprintf("goes on from %s", c.GetTaken().AsTime().UTC().Format("2006-01-02 15:04:05 MST"))))
			return nil
		case errors.Is(err, reconcile.ErrOvertaken), errors.Is(err, catalog.ErrNotFound):
			killed := g.handle.Kill(context.WithoutCancel(ctx))
			cp.launcher.clearAway(g)
			return errors.Join(reconcile.ErrOvertaken, killed)
		}
		select {
		case <-ctx.Done(): // whoever comes next finds the guest, and what is recorded
			return err
		case <-time.After(reconcile.OvertakenPause):
		}
	}
}
