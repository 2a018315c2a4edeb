package qemu

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file: QEMU 7.2 aborts when a node in an iothread gets another child, which is how a disk grows. While a
// guest stands still, its disks are in the main loop (docs/decisions/0063).

func iothreadID(slot int) string { return diskNode(slot) + "-thread" }

// alone is all of guest.runState.
const alone = math.MaxInt32

// holding calls f with a share of guest.runState.
func (g *guest) holding(ctx context.Context, share int64, f func() error) error {
	if err := g.runState.Acquire(ctx, share); err != nil {
		return fmt.Errorf("guest %s: wait for its monitor: %w", g.id, err)
	}
	defer g.runState.Release(share)
	return f()
}

// withoutIothreads has the guest stand still for a change. Nobody else sees that, or ends it. After an error the
// guest may be left paused.
func (g *guest) withoutIothreads(ctx context.Context, change func() error) error {
	return g.holding(ctx, alone, func() error {
		status, err := g.status(ctx)
		if err != nil {
			return err
		}
		if status.State != hypervisor.Running {
			return change()
		}
		if err := g.execute(ctx, "stop", nil); err != nil {
			return err
		}
		return errors.Join(change(), g.execute(ctx, "cont", nil))
	})
}
