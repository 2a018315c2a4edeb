package qemu

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file works around a bug in QEMU 7.2. QEMU aborts if a block node that runs in an iothread
// gets a new child node, and growing a disk adds such a node. The workaround is to pause the guest.
// A paused guest's disks run in QEMU's main loop instead of in iothreads.

func iothreadID(slot int) string { return diskNode(slot) + "-thread" }

// exclusiveWeight is the full weight of the runControl.runState semaphore. Acquiring this weight
// locks out all other callers.
const exclusiveWeight = math.MaxInt32

// withRunState acquires the runControl.runState semaphore with the given weight, and calls f while
// holding it.
func (r *runControl) withRunState(ctx context.Context, weight int64, f func() error) error {
	if err := r.runState.Acquire(ctx, weight); err != nil {
		return fmt.Errorf("guest %s: wait for the QEMU monitor: %w", r.monitor.id, err)
	}
	defer r.runState.Release(weight)
	return f()
}

// withoutIothreads runs the callback with the guest paused, which makes QEMU move the guest's disks
// out of their iothreads. Other callers can neither observe the pause nor resume the guest. On
// error the guest may be left paused.
func (r *runControl) withoutIothreads(ctx context.Context, change func() error) error {
	return r.withRunState(ctx, exclusiveWeight, func() error {
		status, err := r.status(ctx)
		if err != nil {
			return err
		}
		if status.State != hypervisor.Running {
			return change()
		}
		if err := r.monitor.execute(ctx, "stop", nil); err != nil {
			return err
		}
		return errors.Join(change(), r.monitor.execute(ctx, "cont", nil))
	})
}
