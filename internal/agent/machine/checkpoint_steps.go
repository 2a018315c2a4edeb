package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/checkpoint"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file executes the checkpoint steps that checkpoint.go chooses.

// checkpoints takes checkpoints and restores guests from them.
type checkpoints struct {
	reconcile.Env
	table    *guestTable
	launcher *launcher
	hotplug  *hotplug
	pauses   pauseLimit
	volumes  Volumes
	drivers  hypervisor.Registry
}

func (p *Pass) planCheckpoints() {
	for c := range p.ownCheckpoints() {
		_ = p.plan.Object(catalog.KindCheckpoint, c.GetMeta().GetId(), func() { p.planCheckpoint(c) })
	}
}

func (p *Pass) planCheckpoint(c *catalogv1.Checkpoint) {
	rc := p.rc
	m, key := p.plan.State.Machines.Get(c.GetMachineId()), "checkpoint/"+c.GetMeta().GetId()
	var seen machineSeen
	local := rc.table.machines[c.GetMachineId()]
	if local != nil {
		seen = p.observeMachine("machine/"+c.GetMachineId(), m, local)
	}
	step := nextForCheckpoint(c, m, rc.ServerID, seen, p.plan.Running(key) != nil, p.plan.Allowed)
	j := reconcile.Job{Step: step.String()}
	switch step {
	case noCheckpointStep:
		return
	case take:
		var g *guest
		if local != nil {
			g = local.guests[m.GetAssignment().GetEpoch()]
		}
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.checkpoints.takeCheckpoint(ctx, c, m, g) }
	case decline:
		j.Run = func(ctx context.Context) error {
			if _, err := rc.checkpoints.beginCheckpoint(ctx, c, m); err != nil {
				return err
			}
			return rc.checkpoints.failCheckpoint(ctx, c, errors.New("the guest no longer runs"))
		}
	case abandon:
		j.Run = func(ctx context.Context) error {
			return rc.checkpoints.failCheckpoint(ctx, c, errors.New("the server's daemon exited before the checkpoint completed"))
		}
	}
	p.plan.Add(key, j)
}

// ownCheckpoints returns the checkpoints that this server is taking and those that belong to its
// machines.
func (p *Pass) ownCheckpoints() map[*catalogv1.Checkpoint]bool {
	own := map[*catalogv1.Checkpoint]bool{}
	for c := range p.plan.State.CheckpointsOn(p.rc.ServerID) {
		own[c] = true
	}
	for m := range p.plan.State.MachinesOn(p.rc.ServerID) {
		for c := range p.plan.State.CheckpointsOf(m.GetMeta().GetId()) {
			own[c] = true
		}
	}
	return own
}

// checkpointResult describes a completed checkpoint.
type checkpointResult struct {
	mode     hypervisor.SaveMode
	platform hypervisor.Platform
	stopped  time.Time
	pause    time.Duration
	totals   checkpoint.Totals
}

// takeCheckpoint takes a checkpoint from start to finish, or marks it as failed.
func (cp *checkpoints) takeCheckpoint(ctx context.Context, c *catalogv1.Checkpoint, m *catalogv1.Machine, g *guest) error {
	if g == nil {
		return reconcile.ErrStale
	}
	unlock, err := cp.hotplug.lockDevices(ctx, m, g)
	if err != nil {
		return err
	}
	defer unlock()
	if err := cp.table.enter(ctx, g, saveBegan, "", nil); err != nil {
		return err
	}
	defer cp.table.update(func() { _ = cp.table.transition(g, saveEnded, "") })
	c, err = cp.beginCheckpoint(ctx, c, m)
	if err != nil {
		return err
	}
	t, err := cp.save(ctx, c, m, g)
	if err == nil {
		if err = cp.commitCheckpoint(ctx, c, m, g, t); err == nil {
			return nil
		}
	}
	// If the guest's memory was saved for a suspend, the guest must stay paused until the
	// checkpoint's failure is recorded.
	ferr := cp.failCheckpoint(context.WithoutCancel(ctx), c, err)
	if ferr == nil || !record.ForSuspend(c) {
		ferr = errors.Join(ferr, cp.resumeGuest(ctx, g, guestPause{}))
	}
	return errors.Join(err, ferr)
}

// resumeGuest resumes a paused guest. It is safe to call on a running guest.
func (cp *checkpoints) resumeGuest(ctx context.Context, g *guest, after guestPause) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkpointStepTimeout)
	defer cancel()
	if chans.IsClosed(g.handle.Done()) {
		return nil
	}
	if err := g.resume(ctx, after); err != nil {
		return fmt.Errorf("resume guest: %w", err)
	}
	return nil
}

const checkpointStepTimeout = 10 * time.Second

// beginCheckpoint records that this server is taking the checkpoint.
func (cp *checkpoints) beginCheckpoint(ctx context.Context, c *catalogv1.Checkpoint, m *catalogv1.Machine) (*catalogv1.Checkpoint, error) {
	now, err := cp.Store.Checkpoints.Update(ctx, c.GetMeta().GetId(), func(c *catalogv1.Checkpoint) error {
		if c.GetState() != cpRequested {
			return reconcile.ErrStale
		}
		c.State, c.ServerId, c.Epoch = cpTaking, cp.ServerID, m.GetAssignment().GetEpoch()
		c.Machine = proto.CloneOf(m)
		c.Machine.Status, c.Machine.FailoverTarget = nil, nil
		return nil
	})
	if err != nil {
		return nil, reconcile.UpdateError("mark the checkpoint as started in the catalog", err)
	}
	return now, nil
}

// save writes the guest's memory to the store, with disk snapshots from the same point in time. For
// a suspend, the guest remains paused afterwards.
func (cp *checkpoints) save(
	ctx context.Context, c *catalogv1.Checkpoint, m *catalogv1.Machine, g *guest,
) (t checkpointResult, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer func() { err = explainPause(ctx, err) }()
	suspend := record.ForSuspend(c)
	memory, err := cp.connectMemory(ctx, c)
	if err != nil {
		return t, err
	}
	defer memory.Close()
	if t.platform, err = g.handle.Platform(ctx); err != nil {
		return t, err
	}
	saver, err := hypervisor.As[hypervisor.Saver](g.handle)
	if err != nil {
		return t, fmt.Errorf("save guest memory: %w", err)
	}
	defer cp.dropSave(ctx, g, saver)
	if t.mode, err = saver.PrepareSave(ctx); err != nil {
		return t, err
	}
	pause := cp.pauses.start(cancel, record.EffectiveHardware(m).GetMemoryBytes())
	defer pause.Stop()
	var epochs map[string]uint64
	if suspend {
		err = g.handle.Pause(ctx)
	} else {
		epochs, err = cp.snapshotDisks(ctx, c, m, g)
	}
	if err != nil {
		return t, fmt.Errorf("pause guest: %w", err)
	}
	saved, err := saver.Save(ctx, t.mode.Live && !suspend)
	if err != nil {
		return t, err
	}
	defer saved.Memory.Close()
	t.stopped, t.pause = saved.Stopped, saved.Pause
	if !t.mode.Live && !suspend {
		if err := g.resume(ctx, guestPause{}); err != nil {
			return t, fmt.Errorf("resume guest: %w", err)
		}
		t.pause = time.Since(saved.Stopped)
	}
	if !suspend {
		pause.Stop()
	}
	if t.totals, err = writeMemory(ctx, memory, c.GetMeta().GetId(), saved.Memory); err != nil {
		return t, err
	}
	return t, cp.awaitSnapshots(ctx, c, epochs)
}

// dropSave releases the resources that PrepareSave acquired, if the save did not happen.
func (cp *checkpoints) dropSave(ctx context.Context, g *guest, saver hypervisor.Saver) {
	ctx, cancel := withHypervisorTimeout(context.WithoutCancel(ctx), cp.Tick)
	defer cancel()
	if err := saver.DropSave(ctx); err != nil && !chans.IsClosed(g.handle.Done()) {
		cp.Log.Warn("failed to release resources prepared for saving guest", "guest", g.id, "err", err)
	}
}

// writeMemory writes the memory stream to its volume and flushes it.
func writeMemory(ctx context.Context, c *volume.Connection, id string, memory io.Reader) (checkpoint.Totals, error) {
	dev, err := c.LocalDevice()
	if err != nil {
		return checkpoint.Totals{}, err
	}
	sink := checkpoint.NewSink(ctx, dev)
	w, err := checkpoint.NewWriter(sink, id)
	if err != nil {
		return checkpoint.Totals{}, err
	}
	defer w.Close()
	if _, err := io.CopyBuffer(struct{ io.Writer }{w}, memory, make([]byte, 256<<10)); err != nil {
		return checkpoint.Totals{}, fmt.Errorf("write guest memory: %w", err)
	}
	totals, err := w.Finish()
	if err == nil {
		err = sink.Flush()
	}
	if err != nil {
		return totals, fmt.Errorf("write guest memory: %w", err)
	}
	return totals, nil
}

// memoryTimeout bounds the wait for a checkpoint's memory volume, and then the time to attach it.
const memoryTimeout = time.Minute

// connectMemory attaches a checkpoint's memory volume on this server. For a new volume, it first waits for the replicas,
// because a replica that is created later needs a resync. After a timeout, it continues without the missing replicas.
func (cp *checkpoints) connectMemory(ctx context.Context, c *catalogv1.Checkpoint) (*volume.Connection, error) {
	creating, cancel := context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	err := cp.await(creating, func(st *catalog.State) (bool, error) {
		v := st.Volumes.Get(c.GetMemoryVolumeId())
		if v == nil || v.GetRemoving() {
			return false, errors.New("the checkpoint's memory volume was removed")
		}
		return v.GetEpoch() > 0 || driver.For(v).Created(st, v), nil
	})
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return nil, fmt.Errorf("wait for memory volume: %w", err)
	}
	ctx, cancel = context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	for {
		conn, err := cp.volumes.Connect(ctx, c.GetMemoryVolumeId())
		if err == nil {
			return conn, nil
		}
		// The volume may be in use briefly, for a repair or by another machine that is resuming
		// from it.
		if backoff.Sleep(ctx, reconcile.StaleRetryDelay) != nil {
			return nil, fmt.Errorf("attach memory volume: %w", err)
		}
	}
}

// await watches the catalog until the condition returns true or an error.
func (cp *checkpoints) await(ctx context.Context, cond func(*catalog.State) (bool, error)) error {
	for {
		changed := cp.View.Changed()
		if ok, err := cond(cp.View.State()); ok || err != nil {
			return err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// snapshotDisks requests a snapshot of every disk. It pauses the guest so that all snapshots are
// from the same point in time. It returns the epochs of the volume attachments in which the
// snapshots are taken.
func (cp *checkpoints) snapshotDisks(
	ctx context.Context, c *catalogv1.Checkpoint, m *catalogv1.Machine, g *guest,
) (map[string]uint64, error) {
	epochs, err := cp.requestSnapshots(ctx, c, m)
	if err != nil {
		return nil, err
	}
	return epochs, cp.volumes.JoinSnapshot(ctx, c.GetMeta().GetId(), len(epochs), func(ctx context.Context) error {
		// Pausing a guest flushes its disks. Flushing them beforehand keeps the pause short.
		if err := cp.volumes.Flush(ctx, record.AsStarted(m).GetSpec().GetVolumeIds()); err != nil {
			return err
		}
		return g.handle.Pause(ctx)
	})
}

// requestSnapshots atomically adds a pending snapshot to each of the machine's volumes and records
// the snapshot IDs in the checkpoint.
func (cp *checkpoints) requestSnapshots(ctx context.Context, c *catalogv1.Checkpoint, m *catalogv1.Machine) (map[string]uint64, error) {
	for {
		txn, epochs := cp.Store.Txn(), map[string]uint64{}
		next, err := cp.Store.Checkpoints.Get(ctx, c.GetMeta().GetId())
		if err != nil {
			return nil, err
		}
		if next.GetState() != cpTaking {
			return nil, reconcile.ErrStale
		}
		next.Snapshots = map[string]uint32{}
		for _, id := range record.AsStarted(m).GetSpec().GetVolumeIds() {
			v, err := cp.Store.Volumes.Get(ctx, id)
			if err != nil {
				return nil, err
			}
			if v.GetAttachment().GetMachineId() != m.GetMeta().GetId() || v.GetAttachment().GetServerId() != cp.ServerID {
				return nil, fmt.Errorf("volume %s is not attached to the machine on this server", v.GetMeta().GetName())
			}
			if v.GetMove() != nil {
				return nil, fmt.Errorf("volume %s is moving to another store", v.GetMeta().GetName())
			}
			next.Snapshots[id] = addSnapshot(v, c, len(record.AsStarted(m).GetSpec().GetVolumeIds())+1, cp.Now())
			epochs[id] = v.GetEpoch()
			txn.Put(v)
		}
		txn.Put(next)
		err = txn.Commit(ctx)
		if errors.Is(err, catalog.ErrConflict) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("request disk snapshots for the checkpoint: %w", err)
		}
		c.Snapshots = maps.Clone(next.Snapshots)
		return epochs, nil
	}
}

func addSnapshot(v *catalogv1.Volume, c *catalogv1.Checkpoint, size int, now time.Time) uint32 {
	v.NextSnapshotId = max(v.GetNextSnapshotId(), 1)
	s := &argonv1.Snapshot{
		Id: v.GetNextSnapshotId(), Name: "checkpoint-" + strings.ToLower(c.GetMeta().GetId()),
		State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING, SizeBytes: v.GetSizeBytes(), Created: timestamppb.New(now),
		Group: c.GetMeta().GetId(), GroupSize: uint32(size), Labels: map[string]string{"checkpoint": c.GetMeta().GetName()},
		Consistency: argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_CRASH,
	}
	v.NextSnapshotId++
	v.Snapshots = append(v.Snapshots, s)
	return s.Id
}

// awaitSnapshots waits until the snapshots are complete and flushed. It fails if a volume is
// reattached, because the new attachment's snapshot would be from a different point in time.
func (cp *checkpoints) awaitSnapshots(ctx context.Context, c *catalogv1.Checkpoint, epochs map[string]uint64) error {
	err := cp.await(ctx, func(st *catalog.State) (bool, error) {
		for id, epoch := range epochs {
			v := st.Volumes.Get(id)
			s := record.Snapshot(v, c.GetSnapshots()[id])
			switch {
			case v.GetEpoch() > epoch:
				return false, fmt.Errorf("volume %s was reattached during the checkpoint", v.GetMeta().GetName())
			case s == nil && st.Revision > 0 && v.GetNextSnapshotId() > c.GetSnapshots()[id]:
				return false, fmt.Errorf("the snapshot of volume %s was removed", v.GetMeta().GetName())
			case !record.Taken(s):
				return false, nil
			}
		}
		return true, nil
	})
	if err != nil {
		return fmt.Errorf("wait for snapshots: %w", err)
	}
	return nil
}

// commitCheckpoint marks the checkpoint as ready. From then on a suspended machine resumes from the
// checkpoint, and its guest must not run again.
func (cp *checkpoints) commitCheckpoint(
	ctx context.Context, c *catalogv1.Checkpoint, m *catalogv1.Machine, g *guest, t checkpointResult,
) error {
	// Ignore cancellation: the job is canceled as soon as the commit appears in the cached catalog
	// view, which may be before the commit's response arrives.
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkpointStepTimeout)
	defer cancel()
	err := cp.change(bounded, c, func(c *catalogv1.Checkpoint, now *catalogv1.Machine) error {
		if c.GetState() != cpTaking || c.GetServerId() != cp.ServerID ||
			!reconcile.AssignedAt(now, cp.ServerID, m.GetAssignment().GetEpoch()) {
			return reconcile.ErrStale
		}
		c.State, c.Taken, c.Pause = cpReady, timestamppb.New(t.stopped), durationpb.New(t.pause)
		c.MemoryBytes, c.StoredBytes, c.PauseReason = t.totals.Raw, t.totals.Stored, t.mode.Reason
		c.Platform = &argonv1.Platform{
			Acceleration: accelerationOf(g.acceleration), HypervisorVersion: t.platform.Version,
			MachineType: t.platform.Machine,
		}
		if !record.ForSuspend(c) {
			return nil
		}
		if !record.ToSuspend(now) || now.GetRun().GetResume() != nil {
			return reconcile.ErrStale
		}
		now.Run.Resume = &argonv1.Resume{CheckpointId: c.GetMeta().GetId()}
		return nil
	})
	if err != nil {
		return fmt.Errorf("commit checkpoint: %w", err)
	}
	if !record.ForSuspend(c) {
		cp.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "checkpoint-taken",
			fmt.Sprintf("checkpoint %s was taken; the machine was paused for %d ms", c.GetMeta().GetName(), t.pause.Milliseconds())))
	}
	return nil
}

// failCheckpoint marks a checkpoint as failed. If it was for a suspend, the machine's desired state
// reverts to running.
func (cp *checkpoints) failCheckpoint(ctx context.Context, c *catalogv1.Checkpoint, why error) error {
	ctx, cancel := context.WithTimeout(ctx, checkpointStepTimeout)
	defer cancel()
	var affected *catalogv1.Machine
	err := cp.change(ctx, c, func(c *catalogv1.Checkpoint, m *catalogv1.Machine) error {
		if c.GetState() != cpTaking {
			return reconcile.ErrStale
		}
		record.FailCheckpoint(c, m, why.Error())
		affected = m
		return nil
	})
	if err != nil {
		return fmt.Errorf("save the checkpoint failure in the catalog: %w", err)
	}
	if affected != nil {
		cp.Emit(ctx, record.MachineEvent(affected, argonv1.Severity_SEVERITY_WARNING, "checkpoint-failed",
			fmt.Sprintf("checkpoint %s failed: %v", c.GetMeta().GetName(), why)))
	}
	return nil
}

// change updates a checkpoint and its machine in one transaction. The callback's m is nil if the
// machine no longer exists.
func (cp *checkpoints) change(
	ctx context.Context, c *catalogv1.Checkpoint, change func(c *catalogv1.Checkpoint, m *catalogv1.Machine) error,
) error {
	for {
		now, err := cp.Store.Checkpoints.Get(ctx, c.GetMeta().GetId())
		if err != nil {
			return err
		}
		m, err := cp.Store.Machines.Get(ctx, c.GetMachineId())
		if errors.Is(err, catalog.ErrNotFound) {
			m, err = nil, nil
		}
		if err != nil {
			return err
		}
		old := proto.CloneOf(m)
		if err := change(now, m); err != nil {
			return err
		}
		txn := cp.Store.Txn().Put(now)
		if m != nil && !proto.Equal(old, m) {
			txn.Put(m)
		}
		if err := txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			return err
		}
	}
}
