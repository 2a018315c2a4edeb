package qemu

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// save saves a guest's memory. If live is true, the guest keeps running, as for a checkpoint.
// Otherwise it stays paused, as for a suspend.
func save(t *testing.T, g *guest, live bool) []byte {
	t.Helper()
	mode, err := g.PrepareSave(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if live && !mode.Live {
		t.Skip("live save is not supported on this host: ", mode.Reason)
	}
	if err := g.Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	saved, err := g.Save(t.Context(), live)
	if err != nil {
		t.Fatal(err)
	}
	defer saved.Memory.Close()
	memory, err := io.ReadAll(saved.Memory)
	if err != nil {
		t.Fatal(err)
	}
	if live != (saved.Pause > 0) {
		t.Errorf("unexpected pause duration %v", saved.Pause)
	}
	t.Logf("saved %d bytes, paused for %v", len(memory), saved.Pause)
	return memory
}

// restore creates a guest from saved memory, as another server would. It first erases the boot
// sector, so that the guest cannot boot. If the guest runs, it must have been restored.
func (w *fixture) restore(memory io.Reader, platform hypervisor.Platform) (*guest, error) {
	w.t.Helper()
	w.write(0, make([]byte, 512))
	w.spec.ID, w.spec.Dir, w.spec.Machine, w.spec.Generation = "other", w.guestDir("other"), platform.Machine, restoreGenerationID
	if err := os.MkdirAll(w.spec.Dir, 0o700); err != nil {
		w.t.Fatal(err)
	}
	g, err := w.hypervisor.Restore(w.t.Context(), w.spec, memory)
	if err != nil {
		return nil, err
	}
	return g.(*guest), nil
}

// The VM generation IDs that test guests have when started and when restored.
const (
	startGenerationID   = "4c1b6fd2-0a54-4d0b-8d35-2a6f2b7d9a01"
	restoreGenerationID = "0d3b8a37-54a7-4c3a-9f0e-51c7d0a2be02"
)

// generation converts a VM generation ID to the byte order used in guest memory.
func generation(t *testing.T, uuid string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(uuid, "-", ""))
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range [][]byte{b[:4], b[4:6], b[6:8]} {
		slices.Reverse(part)
	}
	return b
}

// A guest resumes from saved memory in another process without booting. The source guest keeps
// running after a live save and otherwise stays paused.
func TestRestore(t *testing.T) {
	for name, live := range map[string]bool{"live": true, "paused": false} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			g := w.start()
			c := openConsole(t, g)
			c.expect("booted")
			platform, err := g.Platform(t.Context())
			if err != nil || !strings.HasPrefix(platform.Machine, "pc-i440fx-") {
				t.Fatalf("%+v, %v", platform, err)
			}
			memory := save(t, g, live)
			if live {
				c.send("a")
				c.expect("a")
			} else {
				waitForStatus(t, g, hypervisor.Status{State: hypervisor.Migrated})
			}
			if err := g.Kill(t.Context()); err != nil {
				t.Fatal(err)
			}

			g, err = w.restore(bytes.NewReader(memory), platform)
			if err != nil {
				t.Fatal(err)
			}
			waitForStatus(t, g, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest})
			w.runner.mu.Lock()
			if got := w.runner.limits; got != limits(w.spec) || got.MemoryBytes == 0 {
				t.Errorf("unexpected cgroup limits %+v", got)
			}
			w.runner.mu.Unlock()
			if err := g.Resume(t.Context()); err != nil {
				t.Fatal(err)
			}
			c = openConsole(t, g)
			for { // the console connects in the background
				if _, err := c.rwc.Write([]byte("b")); err == nil {
					break
				}
			}
			c.expect("b")
			c.send("w")
			c.expect("W") // the disk works
			// Save the restored guest again.
			again := save(t, g, live)
			if !bytes.Contains(memory, generation(t, startGenerationID)) || !bytes.Contains(again, generation(t, restoreGenerationID)) || bytes.Contains(again, generation(t, startGenerationID)) {
				t.Error("the VM generation ID did not change on restore")
			}
		})
	}
}

var errCut = errors.New("cut off")

// brokenReader returns a reader that fails after n bytes.
func brokenReader(memory []byte, n int) io.Reader {
	return io.MultiReader(bytes.NewReader(memory[:n]), readerFunc(func([]byte) (int, error) { return 0, errCut }))
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Restore fails and leaves no guest behind if the stream is truncated or invalid.
func TestRestoreInvalidStream(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	openConsole(t, g).expect("booted")
	platform, err := g.Platform(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	memory := save(t, g, false)
	if err := g.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		memory io.Reader
		says   string
	}{
		"cut off":            {brokenReader(memory, len(memory)/2), "cut off"},
		"cut off at the end": {brokenReader(memory, len(memory)), "cut off"},
		"short":              {bytes.NewReader(memory[:len(memory)/2]), "QEMU"},
		"nothing":            {bytes.NewReader(nil), "QEMU"},
		"garbage":            {strings.NewReader(strings.Repeat("no memory ", 1000)), "QEMU"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := w.restore(c.memory, platform); err == nil || !strings.Contains(err.Error(), c.says) {
				t.Errorf("got error %v, want it to contain %q", err, c.says)
			}
			if got := must1(w.hypervisor.List(t.Context())); len(got) != 0 {
				t.Errorf("guests still running: %v", got)
			}
		})
	}
}

// An abandoned save leaves the guest intact, whether the daemon canceled it or was killed.
func TestSaveAbandoned(t *testing.T) {
	for name, live := range map[string]bool{"live": true, "paused": false} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			g := w.start()
			c := openConsole(t, g)
			c.expect("booted")
			for range 3 {
				mode, err := g.PrepareSave(t.Context())
				if err != nil || live && !mode.Live {
					t.Skip(err, mode.Reason)
				}
				if err := g.Pause(t.Context()); err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithCancel(t.Context())
				saved, err := g.Save(ctx, live)
				if err != nil {
					t.Fatal(err)
				}
				cancel()
				if err := saved.Memory.Close(); err != nil {
					t.Fatal(err)
				}
				if err := g.Resume(t.Context()); err != nil {
					t.Fatal(err)
				}
				c.send("x")
				c.expect("x")
			}
			w.hypervisor.Close()
			c.wg.Wait()
			w.hypervisor = w.newHypervisor()
			g = must1(w.hypervisor.Adopt(t.Context(), "g")).(*guest)
			save(t, g, live)
		})
	}
}

// The guest can resume after a save is canceled before it completes.
func TestSaveCancelled(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	if _, err := g.PrepareSave(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := g.Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := g.Save(ctx, false); !errors.Is(err, context.Canceled) {
		t.Errorf("%v", err)
	}
	if err := g.Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.send("x")
	c.expect("x")
	save(t, g, false)
}

// DropSave immediately closes the temporary file for saved memory in both the daemon and QEMU. This
// matters because the file is as large as the guest's memory.
func TestSaveDropped(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	files := func() (n int) {
		for _, pid := range []int{os.Getpid(), g.PID()} {
			links, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
			if err != nil {
				t.Fatal(err)
			}
			for _, link := range links {
				if to, err := os.Readlink(link); err == nil && strings.Contains(to, "/memory-") {
					n++
				}
			}
		}
		return n
	}
	if err := g.DropSave(t.Context()); err != nil { // nothing to drop yet
		t.Fatal(err)
	}
	mode, err := g.PrepareSave(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if n := files(); n == 0 || mode.Live && n != 2 {
		t.Fatalf("unexpected number of open spool files: %d", n)
	}
	if err := g.DropSave(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n := files(); n != 0 {
		t.Errorf("%d spool files are still open", n)
	}
	c.send("x")
	c.expect("x")
	save(t, g, false)
}

// A guest is not paused if its spool file cannot be allocated.
func TestSaveWithoutSpoolSpace(t *testing.T) {
	w := newFixture(t)
	w.hypervisor.Close()
	w.hypervisor = New(Options{Runner: w.runner, Dir: w.guestDir, SpoolDir: "/proc", Log: slog.New(slog.DiscardHandler)})
	g := w.start()
	if _, err := g.PrepareSave(t.Context()); err == nil || !strings.Contains(err.Error(), "memory") {
		t.Errorf("%v", err)
	}
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
}
