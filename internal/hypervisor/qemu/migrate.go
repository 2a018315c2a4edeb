package qemu

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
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
	// cancelTimeout bounds how long QEMU may take to cancel a migration.
	cancelTimeout = 10 * time.Second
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
		// Pages and ZeroPages count the pages that have been sent.
		Pages     uint64 `json:"normal"`
		ZeroPages uint64 `json:"duplicate"`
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

// aborted reports whether a migration was started and then failed or was canceled.
func (m *migration) aborted() bool { return m.finished() && m.Status != "" && m.Status != "completed" }

func (m *migration) failure() error {
	return fmt.Errorf("QEMU aborted the migration (%s): %s", m.Status, m.Error)
}

// migrator drives QEMU's migration state machine and implements hypervisor.Migrator. It caches
// nothing, because a previous daemon process may have started the migration.
type migrator struct {
	monitor *monitor
	run     *runControl
	spawn   func(func(context.Context))
}

// receive makes a new QEMU process listen for an incoming migration.
func (mg *migrator) receive(ctx context.Context, connections int) error {
	if err := mg.enable(ctx, targetCaps, connections); err != nil {
		return err
	}
	return mg.monitor.executeWith(ctx, "migrate-incoming", map[string]any{"uri": "unix:" + hypervisor.IncomingSocket(mg.monitor.dir)}, nil)
}

// enable enables capabilities, and multifd if there are more connections than the main one.
func (mg *migrator) enable(ctx context.Context, capabilities []string, connections int) error {
	var list []capability
	if connections > 1 {
		channels := map[string]int{"multifd-channels": connections - 1}
		if err := mg.monitor.executeWith(ctx, "migrate-set-parameters", channels, nil); err != nil {
			return err
		}
		list = append(list, capability{"multifd", true})
	}
	for _, c := range capabilities {
		list = append(list, capability{c, true})
	}
	return mg.setCapabilities(ctx, list...)
}

// Send implements hypervisor.Migrator.
func (mg *migrator) Send(ctx context.Context, conns []net.Conn, progress func(hypervisor.Transfer)) error {
	stopAccepting, err := mg.relay(conns)
	if err != nil {
		return err
	}
	defer stopAccepting()
	emulated, err := mg.monitor.emulated(ctx)
	if err = cmp.Or(err, mg.monitor.checkMigratable(ctx)); err != nil {
		return err
	}
	if err = mg.beginSending(ctx, len(conns), emulated); err == nil {
		allowed := minDowntime
		var last hypervisor.Transfer
		last, err = mg.await(ctx, "pre-switchover", func(t hypervisor.Transfer) (err error) {
			progress(t)
			if !emulated {
				allowed, err = mg.raiseDowntimeLimit(ctx, allowed, t.Passes)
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
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer cancel()
	return errors.Join(err, mg.StopSending(bounded))
}

// beginSending starts the migration to the socket of relay.
func (mg *migrator) beginSending(ctx context.Context, connections int, emulated bool) error {
	if err := mg.resetMigration(ctx); err != nil {
		return err
	}
	if err := mg.enable(ctx, sourceCaps, connections); err != nil {
		return err
	}
	allowed := minDowntime
	if emulated {
		allowed = 0
	}
	if err := mg.monitor.executeWith(ctx, "migrate-set-parameters", map[string]any{
		"max-bandwidth": int64(maxBandwidth), "downtime-limit": allowed.Milliseconds(),
	}, nil); err != nil {
		return err
	}
	start := func() error {
		return mg.monitor.executeWith(ctx, "migrate", map[string]any{"uri": "unix:" + outgoingSocket(mg.monitor.dir)}, nil)
	}
	if emulated {
		return mg.startPaused(ctx, start)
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
func (mon *monitor) emulated(ctx context.Context) (bool, error) {
	var answer struct {
		Enabled bool `json:"enabled"`
	}
	err := mon.execute(ctx, "query-kvm", &answer)
	return !answer.Enabled, err
}

// startPaused starts a migration with the guest paused, and resumes the guest once QEMU has enabled
// dirty page tracking.
func (mg *migrator) startPaused(ctx context.Context, start func() error) error {
	before, err := mg.run.Status(ctx)
	if err != nil {
		return err
	}
	if before.State != hypervisor.Running {
		return start()
	}
	if err := mg.monitor.execute(ctx, "stop", nil); err != nil {
		return err
	}
	err = start()
	for started := false; err == nil && !started; {
		var m *migration
		if m, err = mg.monitor.migration(ctx); err != nil {
			break
		}
		if started = m.Status != "setup" && m.Status != "none"; !started {
			err = mg.monitor.awaitChange(ctx)
		}
	}
	// Resume the guest, unless the migration has already reached the switchover (its final
	// transfer), during which the guest must stay paused.
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer cancel()
	if now, serr := mg.run.Status(bounded); serr != nil || now.State == hypervisor.Paused {
		err = errors.Join(err, serr, mg.run.resumeUnless(bounded, hypervisor.Switchover))
	}
	return err
}

// Finish implements hypervisor.Migrator.
func (mg *migrator) Finish(ctx context.Context) (hypervisor.Transfer, error) {
	if err := mg.monitor.executeWith(ctx, "migrate-continue", map[string]any{"state": "pre-switchover"}, nil); err != nil {
		return hypervisor.Transfer{}, err
	}
	// QEMU's return-path capability is enabled, so QEMU reports completion only after the target
	// confirms that it has loaded everything.
	if t, err := mg.await(ctx, "completed", nil); err != nil {
		return t, err
	}
	return mg.awaitFinalized(ctx)
}

// awaitFinalized waits until QEMU has finalized a completed migration. The guest's run state
// changes, and the timing statistics become final, only at that point (migration_iteration_finish
// in migration/migration.c). QEMU sends no event for this.
func (mg *migrator) awaitFinalized(ctx context.Context) (hypervisor.Transfer, error) {
	for {
		s, err := mg.run.Status(ctx)
		if err != nil {
			return hypervisor.Transfer{}, err
		}
		if s.State != hypervisor.Switchover {
			m, err := mg.monitor.migration(ctx)
			if err != nil {
				return hypervisor.Transfer{}, err
			}
			return m.transfer(), nil
		}
		if err := backoff.Sleep(ctx, time.Millisecond); err != nil {
			return hypervisor.Transfer{}, fmt.Errorf("guest %s: wait for the end of the finish-migrate state: %w", mg.monitor.id, err)
		}
	}
}

// StopSending implements hypervisor.Migrator.
func (mg *migrator) StopSending(ctx context.Context) error {
	// QEMU also uses a migration to save the memory of a running guest for a checkpoint. Such a
	// migration must not be canceled, because the guest would hang; see memory.go.
	cancelled, err := mg.savesLive(ctx)
	if err != nil {
		return err
	}
	for {
		m, err := mg.monitor.migration(ctx)
		if err != nil {
			return err
		}
		if m.finished() {
			return mg.resumeAfterAbort(ctx, m)
		}
		if !cancelled {
			if err := mg.monitor.execute(ctx, "migrate_cancel", nil); err != nil {
				return err
			}
			cancelled = true
			continue
		}
		if m.Status == "cancelling" {
			if err := mg.wakeCancelled(ctx); err != nil {
				return err
			}
		}
		if err := mg.monitor.awaitChange(ctx); err != nil {
			return fmt.Errorf("guest %s: wait for migration to stop: %w", mg.monitor.id, err)
		}
	}
}

// wakeCancelled works around a race in QEMU 7.2 (migration_maybe_pause in migration/migration.c).
// If a migration is canceled just before it enters the pre-switchover state, QEMU's migration
// thread ignores the cancellation and waits for the migrate-continue command. Without the
// workaround, the guest would stay paused forever.
func (mg *migrator) wakeCancelled(ctx context.Context) error {
	err := mg.monitor.executeWith(ctx, "migrate-continue", map[string]any{"state": "cancelling"}, nil)
	if refused := (*qmp.Error)(nil); errors.As(err, &refused) {
		return nil // The cancellation has completed meanwhile.
	}
	return err
}

// resumeAfterAbort resumes a guest whose migration failed or was canceled. This is needed because
// QEMU resumes the guest automatically only if it was running when the final transfer (the
// switchover) began.
func (mg *migrator) resumeAfterAbort(ctx context.Context, m *migration) error {
	if m.Status != "failed" && m.Status != "cancelled" {
		return nil
	}
	// Wait for QEMU to finalize the migration, because it reports the failure before it updates the
	// guest's run state.
	if _, err := mg.awaitFinalized(ctx); err != nil {
		return err
	}
	s, err := mg.run.Status(ctx)
	if err != nil || s.State != hypervisor.Migrated && s.Reason != hypervisor.ByRequest {
		return err
	}
	return mg.run.Resume(ctx)
}

func (mon *monitor) migration(ctx context.Context) (*migration, error) {
	m := &migration{}
	return m, mon.execute(ctx, "query-migrate", m)
}

// await polls until the migration reaches the given status. The optional callback is called after
// every poll that finds the migration still in progress.
func (mg *migrator) await(ctx context.Context, status string, each func(hypervisor.Transfer) error) (hypervisor.Transfer, error) {
	for {
		m, err := mg.monitor.migration(ctx)
		if err != nil {
			return hypervisor.Transfer{}, err
		}
		t := m.transfer()
		switch {
		case m.Status == status:
			return t, nil
		case m.finished():
			return t, fmt.Errorf("guest %s: migration ended with status %s: %s", mg.monitor.id, m.Status, m.Error)
		}
		if each != nil {
			if err := each(t); err != nil {
				return t, err
			}
		}
		if err := mg.monitor.awaitChange(ctx); err != nil {
			return t, fmt.Errorf("guest %s: wait for migration: %w", mg.monitor.id, err)
		}
	}
}

// raiseDowntimeLimit increases the allowed downtime when the migration has not converged after many
// passes.
func (mg *migrator) raiseDowntimeLimit(ctx context.Context, allowed time.Duration, passes int) (time.Duration, error) {
	want := min(minDowntime<<min(passes/passesPerDoubling, 10), maxDowntime)
	if want == allowed {
		return allowed, nil
	}
	return want, mg.monitor.executeWith(ctx, "migrate-set-parameters", map[string]any{"downtime-limit": want.Milliseconds()}, nil)
}

type capability struct {
	Name  string `json:"capability"`
	State bool   `json:"state"`
}

func (mg *migrator) setCapabilities(ctx context.Context, c ...capability) error {
	return mg.monitor.executeWith(ctx, "migrate-set-capabilities", map[string]any{"capabilities": c}, nil)
}

func (mon *monitor) capabilities(ctx context.Context) (set []capability, err error) {
	err = mon.execute(ctx, "query-migrate-capabilities", &set)
	return set, err
}

// savesLive reports whether QEMU's current migration, if any, is saving the memory of a running
// guest for a checkpoint.
func (mg *migrator) savesLive(ctx context.Context) (bool, error) {
	set, err := mg.monitor.capabilities(ctx)
	return slices.Contains(set, capability{liveSnapshotCap, true}), err
}

// resetMigration waits for the end of any migration that a previous daemon process started. It then
// resets the QEMU migration settings, which live migrations and memory saves set differently.
func (mg *migrator) resetMigration(ctx context.Context) error {
	if err := mg.monitor.wait(ctx, func(ctx context.Context) (bool, error) {
		m, err := mg.monitor.migration(ctx)
		return m.finished(), err
	}); err != nil {
		return err
	}
	set, err := mg.monitor.capabilities(ctx)
	if err != nil {
		return err
	}
	var off []capability
	for _, c := range set {
		if c.State {
			off = append(off, capability{c.Name, false})
		}
	}
	if len(off) > 0 {
		if err := mg.setCapabilities(ctx, off...); err != nil {
			return err
		}
	}
	// Remove the bandwidth limit.
	return mg.monitor.executeWith(ctx, "migrate-set-parameters", map[string]uint64{"max-bandwidth": maxBandwidth}, nil)
}

// migrationDone reports whether all memory has been saved or loaded.
func (mg *migrator) migrationDone(ctx context.Context) (bool, error) {
	m, err := mg.monitor.migration(ctx)
	switch {
	case err != nil:
		return false, err
	case m.Status == "completed":
		return mg.finalized(ctx)
	case m.aborted():
		return false, m.failure()
	}
	return false, nil
}

// finalized reports whether QEMU accepts cont after a migration. It reports the end of the migration a little earlier.
func (mg *migrator) finalized(ctx context.Context) (bool, error) {
	status, err := mg.run.status(ctx)
	return err == nil && status.State != hypervisor.Switchover, err
}
