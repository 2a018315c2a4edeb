package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	device "github.com/argon-cluster/argon/internal/volume"
)

// This file contains the queries that agent/machine makes about the disks of its guests.

// DiskState describes a volume as the disk of one machine.
type DiskState struct {
	// Held reports whether this server has an attachment of the volume for the machine.
	Held bool
	// WaitReason explains why the volume does not serve requests. It is empty if the volume is
	// ready.
	WaitReason string
	// Full reports whether the volume is waiting for free space.
	Full bool
	// FailReason explains why a running guest cannot continue with the volume. It is empty if the
	// guest can continue.
	FailReason string
}

// DiskState returns the state of a volume as the disk of a machine. Call it after Plan.
func (p *Pass) DiskState(volumeID, machineID string) DiskState {
	v := p.rc.volumes[volumeID]
	name := cmp.Or(p.plan.State.Volumes.Get(volumeID).GetMeta().GetName(), volumeID)
	switch {
	case v == nil:
		return DiskState{WaitReason: fmt.Sprintf("volume %s no longer exists", name)}
	case v.attachment == nil || v.attached.use < forMachine || v.attached.machineID != machineID:
		s := DiskState{WaitReason: cmp.Or(v.why, fmt.Sprintf("volume %s is being attached", name))}
		if v.needsGuestRestart {
			s.FailReason = ErrGuestRestartRequired.Error()
		}
		return s
	case v.detaching:
		// This server is detaching the volume. If the guest keeps running, the volume is attached
		// again.
		return DiskState{Held: true, WaitReason: fmt.Sprintf("volume %s is being detached", name)}
	case chans.IsClosed(v.attachment.Done()):
		over := fmt.Sprintf("volume %s: %v", name, cmp.Or(v.attachment.Err(), errEnded))
		return DiskState{Held: true, WaitReason: over, FailReason: over}
	}
	switch st := v.attachment.Status(); {
	case st.GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_FULL:
		return DiskState{Held: true, Full: true, WaitReason: fmt.Sprintf("volume %s is full: %s", name, st.GetDetail())}
	case st.GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED:
		// An ending attachment closes Ready before Done, even if it never sealed a replica. A guest
		// must not start on it, because the previous primary may still hold promises.
		return DiskState{Held: true, WaitReason: fmt.Sprintf("volume %s: %v", name, errEnded)}
	case st.GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_WAITING || !chans.IsClosed(v.attachment.Ready()):
		return DiskState{Held: true, WaitReason: fmt.Sprintf("volume %s is waiting %s", name, st.GetDetail())}
	}
	return DiskState{Held: true}
}

// Serves reports whether a volume is attached for a machine, and whether that attachment is ready
// and is not ending.
func (p *Pass) Serves(volumeID, machineID string) bool {
	v := p.rc.volumes[volumeID]
	return v != nil && v.attachment != nil && v.attached.use == forMachine && v.attached.machineID == machineID &&
		!v.detaching && !chans.IsClosed(v.attachment.Done()) && chans.IsClosed(v.attachment.Ready())
}

// AttachedForMachine reports whether a volume is attached for a machine. A standby, which only
// serves the volume's socket for an incoming migration, does not count.
func (p *Pass) AttachedForMachine(volumeID string) bool {
	v := p.rc.volumes[volumeID]
	return v != nil && v.attachment != nil && v.attached.use == forMachine
}

// Disk returns the endpoint of a machine's volume, and whether the volume has become ready. It
// returns reconcile.ErrStale if this server has neither attached the volume for that machine nor
// prepared its socket for an incoming migration.
func (rc *Reconciler) Disk(volumeID, machineID string) (disk hypervisor.Disk, ready bool, err error) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	v := rc.volumes[volumeID]
	if v == nil || v.attachment == nil || v.attached.machineID != machineID {
		return hypervisor.Disk{}, false, reconcile.ErrStale
	}
	return v.attachment.Disk(), chans.IsClosed(v.attachment.Ready()), nil
}

// Device returns a volume that is attached for a machine, or reconcile.ErrStale.
func (rc *Reconciler) Device(volumeID, machineID string) (device.Device, error) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	v := rc.volumes[volumeID]
	if v == nil || v.attached.use != forMachine || v.attached.machineID != machineID {
		return nil, reconcile.ErrStale
	}
	return v.attachment.Device(), nil
}

// Intercept routes the requests of a volume's guest through d, or directly to the volume if d is nil. It lasts until the volume
// is detached.
func (rc *Reconciler) Intercept(volumeID string, d device.Device) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if a, ok := rc.volume(volumeID).attachment.(Interceptor); ok {
		a.Intercept(d)
	}
}

// JoinSnapshot joins a group snapshot of attached volumes. See Driver.JoinSnapshot.
func (rc *Reconciler) JoinSnapshot(ctx context.Context, group string, volumes int, stop func(context.Context) error) error {
	return rc.driver.JoinSnapshot(ctx, group, volumes, stop)
}

var errEnded = errors.New("the volume was detached")

// Flush makes a machine's writes to the given disks durable.
func (rc *Reconciler) Flush(ctx context.Context, disks []string) error {
	flushed := make(chan error, len(disks))
	for _, id := range disks {
		rc.mu.Lock()
		dev, ok := rc.volume(id).attachment.(device.Device)
		rc.mu.Unlock()
		if !ok {
			return fmt.Errorf("volume %s is no longer attached on this server", id)
		}
		dev.Submit(&device.Request{Op: device.OpFlush, Done: func(err error) { flushed <- err }})
	}
	for range disks {
		select {
		case err := <-flushed:
			if err != nil {
				return fmt.Errorf("flush disks: %w", err)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// AwaitDetached waits until none of the disks is attached on this server. It fails unless each was
// detached cleanly, which guarantees that the destination server sees all writes.
func (rc *Reconciler) AwaitDetached(ctx context.Context, disks []string) error {
	for {
		passed, held := rc.jobs.Passed(), false
		rc.mu.Lock()
		var unclean error
		for _, id := range disks {
			v := rc.volume(id)
			held = held || v.attachment != nil
			unclean = errors.Join(unclean, v.unclean)
		}
		rc.mu.Unlock()
		switch {
		case unclean != nil:
			return fmt.Errorf("detach disks: %w", unclean)
		case !held:
			return nil
		}
		select {
		case <-passed:
		case <-ctx.Done():
			return fmt.Errorf("detach disks: %w", ctx.Err())
		}
	}
}
