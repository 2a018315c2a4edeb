package qemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

// This file implements live migration. It uses the terms of QEMU's qapi/migration.json.

const (
	// minDowntime and maxDowntime bound the pause allowed for the final memory transfer. If a guest
	// dirties memory too fast, QEMU throttles its vCPUs, and the allowed pause grows with the
	// number of passes over memory.
	minDowntime = 30 * time.Millisecond
	maxDowntime = 500 * time.Millisecond
	// passesPerDoubling is the number of passes over memory after which the downtime limit doubles.
	passesPerDoubling = 8
	// maxBandwidth is the migration bandwidth limit in bytes per second. It is effectively
	// unlimited.
	maxBandwidth = 1 << 40
	// migrationPollInterval is how often migration progress is polled.
	migrationPollInterval = 100 * time.Millisecond
	// stopSendingTimeout bounds how long QEMU may take to cancel a migration.
	stopSendingTimeout = 10 * time.Second
	// streamName is the name under which the migration socket is passed to QEMU.
	streamName = "migration"
)

// sourceCaps and targetCaps are the migration capabilities enabled on each side.
var (
	sourceCaps = []string{"pause-before-switchover", "auto-converge", "return-path", "events"}
	targetCaps = []string{"late-block-activate", "return-path", "events"}
)

// migration is QEMU's MigrationInfo.
type migration struct {
	Status           string `json:"status"`
	Error            string `json:"error-desc"`
	Downtime         int64  `json:"downtime"`
	ExpectedDowntime int64  `json:"expected-downtime"`
	Throttle         int    `json:"cpu-throttle-percentage"`
	RAM              struct {
		Transferred uint64 `json:"transferred"`
		Remaining   uint64 `json:"remaining"`
		Total       uint64 `json:"total"`
		Passes      int    `json:"dirty-sync-count"`
	} `json:"ram"`
}

func (m *migration) transfer() hypervisor.Transfer {
	t := hypervisor.Transfer{
		SentBytes: m.RAM.Transferred, RemainingBytes: m.RAM.Remaining, TotalBytes: m.RAM.Total,
		Passes: m.RAM.Passes, Throttle: m.Throttle,
		Downtime: time.Duration(m.ExpectedDowntime) * time.Millisecond,
	}
	if m.Status == "completed" {
		t.Downtime = time.Duration(m.Downtime) * time.Millisecond
	}
	return t
}

// finished reports whether no migration is in progress.
func (m *migration) finished() bool {
	switch m.Status {
	case "", "none", "completed", "failed", "cancelled":
		return true
	}
	return false
}

func (m *migration) failure() error {
	return fmt.Errorf("QEMU aborted the migration (%s): %s", m.Status, m.Error)
}

// receive makes a new QEMU process listen for an incoming migration.
func (g *guest) receive(ctx context.Context) error {
	if err := g.enable(ctx, targetCaps); err != nil {
		return err
	}
	return g.executeWith(ctx, "migrate-incoming", map[string]any{"uri": "unix:" + hypervisor.IncomingSocket(g.dir)}, nil)
}

func (g *guest) enable(ctx context.Context, capabilities []string) error {
	var list []capability
	for _, c := range capabilities {
		list = append(list, capability{c, true})
	}
	return g.setCapabilities(ctx, list...)
}

// Send implements hypervisor.Migrator.
func (g *guest) Send(ctx context.Context, conn net.Conn, progress func(hypervisor.Transfer)) error {
	emulated, err := g.emulated(ctx)
	if err = cmp.Or(err, g.checkMigratable(ctx)); err != nil {
		return errors.Join(err, conn.Close())
	}
	if err = g.beginSending(ctx, conn, emulated); err == nil {
		allowed := minDowntime
		var last hypervisor.Transfer
		last, err = g.await(ctx, "pre-switchover", func(t hypervisor.Transfer) (err error) {
			progress(t)
			if !emulated {
				allowed, err = g.raiseDowntimeLimit(ctx, allowed, t.Passes)
			}
			return err
		})
		if err == nil { // a small guest may reach pre-switchover before the first poll
			progress(last)
			err = ctx.Err()
		}
	}
	if err == nil {
		return nil
	}
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopSendingTimeout)
	defer cancel()
	return errors.Join(err, g.StopSending(bounded))
}

// beginSending passes the connection to QEMU and starts the migration.
func (g *guest) beginSending(ctx context.Context, conn net.Conn, emulated bool) error {
	defer conn.Close()
	held, ok := conn.(interface{ File() (*os.File, error) })
	if !ok {
		return fmt.Errorf("guest %s: cannot pass a %T to QEMU", g.id, conn)
	}
	f, err := held.File()
	if err != nil {
		return fmt.Errorf("guest %s: pass connection to QEMU: %w", g.id, err)
	}
	defer f.Close()
	if err := g.resetMigration(ctx); err != nil {
		return err
	}
	if err := g.enable(ctx, sourceCaps); err != nil {
		return err
	}
	allowed := minDowntime
	if emulated {
		allowed = 0
	}
	if err := g.executeWith(ctx, "migrate-set-parameters", map[string]any{
		"max-bandwidth": int64(maxBandwidth), "downtime-limit": allowed.Milliseconds(),
	}, nil); err != nil {
		return err
	}
	if err := g.passFD(ctx, f, streamName); err != nil {
		return err
	}
	start := func() error {
		return g.executeWith(ctx, "migrate", map[string]any{"uri": "fd:" + streamName}, nil)
	}
	if emulated {
		return g.startPaused(ctx, start)
	}
	return start()
}

// emulated reports whether the guest runs under TCG, where QEMU's dirty page tracking misses two
// kinds of writes:
//   - Writes to pages that are in a vCPU's TLB when tracking starts.
//   - Writes, after a later sync of the dirty bitmap, to pages that were already due to be sent.
//
// An emulated guest is therefore paused briefly when its migration starts, and its memory is sent
// in a single pass, without a sync, before the final pause.
func (g *guest) emulated(ctx context.Context) (bool, error) {
	var answer struct {
		Enabled bool `json:"enabled"`
	}
	err := g.execute(ctx, "query-kvm", &answer)
	return !answer.Enabled, err
}

// startPaused starts a migration with the guest paused, and resumes the guest once QEMU has enabled
// dirty page tracking.
func (g *guest) startPaused(ctx context.Context, start func() error) error {
	before, err := g.Status(ctx)
	if err != nil {
		return err
	}
	if before.State != hypervisor.Running {
		return start()
	}
	if err := g.execute(ctx, "stop", nil); err != nil {
		return err
	}
	err = start()
	for started := false; err == nil && !started; {
		var m *migration
		if m, err = g.migration(ctx); err != nil {
			break
		}
		if started = m.Status != "setup" && m.Status != "none"; !started {
			err = g.awaitChange(ctx)
		}
	}
	// If the guest has already reached the switchover, it must stay paused.
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopSendingTimeout)
	defer cancel()
	if now, serr := g.Status(bounded); serr != nil || now.State == hypervisor.Paused {
		err = errors.Join(err, serr, g.resumeUnless(bounded, hypervisor.Switchover))
	}
	return err
}

// resumeUnless resumes the guest. It ignores a failure if the guest has entered state in the
// meantime.
func (g *guest) resumeUnless(ctx context.Context, state hypervisor.RunState) error {
	err := g.Resume(ctx)
	if err == nil {
		return nil
	}
	if now, serr := g.Status(ctx); serr == nil && now.State == state {
		return nil
	}
	return err
}

// Finish implements hypervisor.Migrator.
func (g *guest) Finish(ctx context.Context) (hypervisor.Transfer, error) {
	if err := g.executeWith(ctx, "migrate-continue", map[string]any{"state": "pre-switchover"}, nil); err != nil {
		return hypervisor.Transfer{}, err
	}
	// With the return path enabled, QEMU reports completion only after the target confirms that it
	// has loaded everything.
	if t, err := g.await(ctx, "completed", nil); err != nil {
		return t, err
	}
	return g.awaitFinalized(ctx)
}

// awaitFinalized waits until QEMU has finalized a completed migration. The guest's run state
// changes, and the timing statistics become final, only at that point (migration_iteration_finish
// in migration/migration.c). QEMU sends no event for this.
func (g *guest) awaitFinalized(ctx context.Context) (hypervisor.Transfer, error) {
	for {
		s, err := g.Status(ctx)
		if err != nil {
			return hypervisor.Transfer{}, err
		}
		if s.State != hypervisor.Switchover {
			m, err := g.migration(ctx)
			if err != nil {
				return hypervisor.Transfer{}, err
			}
			return m.transfer(), nil
		}
		select {
		case <-ctx.Done():
			return hypervisor.Transfer{}, fmt.Errorf("guest %s: wait for the end of the finish-migrate state: %w", g.id, ctx.Err())
		case <-time.After(time.Millisecond):
		}
	}
}

// StopSending implements hypervisor.Migrator.
func (g *guest) StopSending(ctx context.Context) error {
	// A live save for a checkpoint must not be canceled; see memory.go.
	cancelled, err := g.savesLive(ctx)
	if err != nil {
		return err
	}
	for {
		m, err := g.migration(ctx)
		if err != nil {
			return err
		}
		if m.finished() {
			return g.resumeAfterAbort(ctx, m)
		}
		if !cancelled {
			if err := g.execute(ctx, "migrate_cancel", nil); err != nil {
				return err
			}
			cancelled = true
			continue
		}
		if m.Status == "cancelling" {
			if err := g.wakeCancelled(ctx); err != nil {
				return err
			}
		}
		if err := g.awaitChange(ctx); err != nil {
			return fmt.Errorf("guest %s: wait for migration to stop: %w", g.id, err)
		}
	}
}

// wakeCancelled works around a race in QEMU 7.2 (migration_maybe_pause in migration/migration.c).
// If a cancellation arrives just before the pre-switchover state is set, the migration thread waits
// for migrate-continue anyway, and the guest stays stopped for good.
func (g *guest) wakeCancelled(ctx context.Context) error {
	err := g.executeWith(ctx, "migrate-continue", map[string]any{"state": "cancelling"}, nil)
	if refused := (*qmp.Error)(nil); errors.As(err, &refused) {
		return nil // The cancellation has completed meanwhile.
	}
	return err
}

// resumeAfterAbort resumes a guest whose migration failed or was canceled. QEMU does so only if the
// guest was running when the switchover began.
func (g *guest) resumeAfterAbort(ctx context.Context, m *migration) error {
	if m.Status != "failed" && m.Status != "cancelled" {
		return nil
	}
	// QEMU reports a failure before it has changed the guest's run state.
	if _, err := g.awaitFinalized(ctx); err != nil {
		return err
	}
	s, err := g.Status(ctx)
	if err != nil || s.State != hypervisor.Migrated && s.Reason != hypervisor.ByRequest {
		return err
	}
	return g.Resume(ctx)
}

func (g *guest) migration(ctx context.Context) (*migration, error) {
	m := &migration{}
	return m, g.execute(ctx, "query-migrate", m)
}

// await polls until the migration reaches status. If each is not nil, await calls it after every
// poll that finds the migration still in progress.
func (g *guest) await(ctx context.Context, status string, each func(hypervisor.Transfer) error) (hypervisor.Transfer, error) {
	for {
		m, err := g.migration(ctx)
		if err != nil {
			return hypervisor.Transfer{}, err
		}
		t := m.transfer()
		switch {
		case m.Status == status:
			return t, nil
		case m.finished():
			return t, fmt.Errorf("guest %s: migration ended with status %s: %s", g.id, m.Status, m.Error)
		}
		if each != nil {
			if err := each(t); err != nil {
				return t, err
			}
		}
		if err := g.awaitChange(ctx); err != nil {
			return t, fmt.Errorf("guest %s: wait for migration: %w", g.id, err)
		}
	}
}

// raiseDowntimeLimit increases the allowed downtime when the migration has not converged after many
// passes.
func (g *guest) raiseDowntimeLimit(ctx context.Context, allowed time.Duration, passes int) (time.Duration, error) {
	want := min(minDowntime<<min(passes/passesPerDoubling, 10), maxDowntime)
	if want == allowed {
		return allowed, nil
	}
	return want, g.executeWith(ctx, "migrate-set-parameters", map[string]any{"downtime-limit": want.Milliseconds()}, nil)
}

// awaitChange waits for a change event from QEMU, for at most migrationPollInterval.
func (g *guest) awaitChange(ctx context.Context) error {
	timer := time.NewTimer(migrationPollInterval)
	defer timer.Stop()
	select {
	case <-g.changed:
	case <-timer.C:
	case <-g.done:
		return errors.New("guest process exited")
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// notifyOnChange returns a QMP event handler that signals the channel on each change event.
func notifyOnChange(changed chan<- struct{}) func(qmp.Event) {
	return func(e qmp.Event) {
		if !isChangeEvent(e) {
			return
		}
		select {
		case changed <- struct{}{}:
		default:
		}
	}
}
