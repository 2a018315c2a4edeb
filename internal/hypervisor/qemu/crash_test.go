package qemu

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu/qmp"
)

func TestCrashIsNoticed(t *testing.T) {
	for reason, code := range map[hypervisor.PauseReason][]byte{
		hypervisor.ByPanic:       {0xba, 0x05, 0x05, 0xb0, 0x01, 0xee},             // Write PVPANIC_PANICKED to port 0x505.
		"flood of device events": {0xba, 0x05, 0x05, 0xb0, 0x02, 0xee, 0xeb, 0xfd}, // Keep writing PVPANIC_CRASH_LOADED.
		hypervisor.ByWatchdog: {
			0xba, 0xf8, 0x0c, 0x66, 0xb8, 0x60, 0x11, 0x00, 0x80, 0x66, 0xef, // Select register 0x60 of 00:02.1.
			0xb2, 0xfc, 0xb8, 0x07, 0x00, 0xef, // Count at 1 MHz, without an interrupt.
			0xb2, 0xf8, 0x66, 0xb8, 0x68, 0x11, 0x00, 0x80, 0x66, 0xef, // Select register 0x68.
			0xb2, 0xfc, 0xb0, 0x02, 0xee, // Start the watchdog.
		},
	} {
		for _, chipset := range []hypervisor.Chipset{hypervisor.PC, hypervisor.Q35} {
			t.Run(string(reason)+string(chipset), func(t *testing.T) {
				t.Parallel()
				w, sector := newFixture(t), testBootSector()
				copy(sector, append(code[:len(code):len(code)], 0xf4, 0xeb, 0xfd)) // Then halt.
				w.write(0, sector)
				w.spec.Model = hypervisor.Model{Chipset: chipset, Watchdog: true, Balloon: true}
				g := w.start()
				ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
				defer cancel()
				var got hypervisor.Status
				err := g.monitor.wait(ctx, func(ctx context.Context) (bool, error) {
					now, err := g.Status(ctx)
					got = now
					return err == nil && now.State != hypervisor.Running, nil
				})
				if want := (hypervisor.Status{State: hypervisor.Crashed, Reason: reason}); got != want {
					t.Errorf("got %+v, %v; want %+v", got, err, want)
				}
				if reason == hypervisor.ByPanic {
					checkUnannouncedCrashIsNotSaved(t, g)
				}
				_ = g.Resume(ctx) // QEMU refuses this after some crashes.
				if now, err := g.Status(ctx); now != got {
					t.Errorf("after an attempt to resume: got %+v, %v; want %+v", now, err, got)
				}
				expired, cancel := context.WithTimeout(ctx, 0)
				defer cancel()
				if now, err := g.Status(expired); now != got {
					t.Errorf("without a reply: got %+v, %v; want %+v", now, err, got)
				}
				checkOutputIsLogged(t, g)
			})
		}
	}
}

// checkUnannouncedCrashIsNotSaved forgets the event of a crash, and then tries to save the guest.
func checkUnannouncedCrashIsNotSaved(t *testing.T, g *guest) {
	t.Helper()
	g.monitor.crash.Store(nil)
	if _, err := g.PrepareSave(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := g.Save(t.Context(), false); err == nil {
		t.Error("the memory of a crashed guest was saved")
	}
}

// checkOutputIsLogged kills a crashed guest. QEMU's output, in which KVM reports the registers, must reach the log.
func checkOutputIsLogged(t *testing.T, g *guest) {
	t.Helper()
	var log strings.Builder
	g.log = slog.New(slog.NewTextHandler(&log, nil))
	err := errors.Join(os.WriteFile(qemuLogPath(g.dir), []byte("RAX=1234"), 0o600), g.Kill(t.Context()))
	if err != nil || !strings.Contains(log.String(), "RAX=1234") {
		t.Errorf("got the log %q, %v; want QEMU's output", log.String(), err)
	}
}

func TestOnlyTheGuestsEventsAreLimited(t *testing.T) {
	for name, want := range map[string]bool{"BLOCK_IO_ERROR": false, "MIGRATION_PASS": false, "RTC_CHANGE": true} {
		mon := &monitor{events: rate.NewLimiter(0, 0)}
		mon.onEvent(qmp.Event{Name: name})
		if got := mon.crash.Load() != nil; got != want {
			t.Errorf("%s: crashed = %t, want %t", name, got, want)
		}
	}
}
