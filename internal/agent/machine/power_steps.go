package machine

import (
	"cmp"
	"context"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file stops, kills, pauses and resumes guests.

func (rc *Reconciler) pressPower(ctx context.Context, g *guest) error {
	ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
	defer cancel()
	if err := g.handle.PowerDown(ctx); err != nil {
		return fmt.Errorf("send ACPI shutdown request: %w", err)
	}
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	g.stop.pressedAt = rc.Now()
	return nil
}

func (rc *Reconciler) pressAgain(ctx context.Context, g *guest) error {
	ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
	defer cancel()
	if err := g.handle.PressPower(ctx); err != nil {
		return fmt.Errorf("repeat ACPI shutdown request: %w", err)
	}
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	g.stop.pressedAgain = true
	return nil
}

// kill terminates a guest immediately. If restartReason is not empty, it is reported when the next guest starts
// under the same assignment. A server that returns from a partition may not know yet that there will be none.
func (rc *Reconciler) kill(ctx context.Context, m *catalogv1.Machine, g *guest, restartReason string) error {
	rc.table.mu.Lock()
	// A guest that has already powered itself off or crashed does not count as killed.
	g.killed = !hasEnded(g.guestSeen)
	stopTimedOut := g.killed && !g.stop.since.IsZero() && !neverRan(g.guestSeen) && !m.GetRun().GetForceStop()
	if local := rc.table.machines[m.GetMeta().GetId()]; local != nil && local.epoch == g.epoch {
		local.restartReason = cmp.Or(local.restartReason, restartReason) // A kill may be repeated.
	}
	rc.table.mu.Unlock()
	if err := g.handle.Kill(ctx); err != nil {
		return fmt.Errorf("kill guest %s: %w", g.id, err)
	}
	if stopTimedOut {
		rc.Emit(ctx, record.MachineEvent(m, argonv1.Severity_SEVERITY_WARNING, "machine-stop-forced",
			"guest did not shut down in time and was killed"))
	}
	return nil
}

func (rc *Reconciler) pause(ctx context.Context, g *guest) error {
	ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
	defer cancel()
	if err := g.handle.Pause(ctx); err != nil {
		return fmt.Errorf("pause guest %s: %w", g.id, err)
	}
	return rc.table.refreshStatus(ctx, g)
}

func (rc *Reconciler) resume(ctx context.Context, m *catalogv1.Machine, g *guest) error {
	var after guestPause
	rc.table.mu.Lock()
	g.resumedAt = rc.Now()
	if pausedByIOError(g.guestSeen) {
		if g.waitedSince.IsZero() {
			g.waitedSince = g.resumedAt
		}
		after = guestPause{machine: m, since: g.waitedSince, forDisk: true}
	}
	rc.table.mu.Unlock()
	ctx, cancel := withHypervisorTimeout(ctx, rc.Tick)
	defer cancel()
	if err := g.resume(ctx, after); err != nil {
		return fmt.Errorf("resume guest %s: %w", g.id, err)
	}
	return nil
}
