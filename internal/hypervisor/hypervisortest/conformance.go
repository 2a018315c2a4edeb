// Package hypervisortest is the conformance suite for the interfaces in package hypervisor. The
// tests of each driver run it. Driver-specific behavior is tested in the driver's own package.
package hypervisortest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Options connects the suite to the driver under test.
type Options struct {
	// Open creates the hypervisor, as a starting daemon would. The returned function closes it and
	// leaves its guests running.
	Open func() (h hypervisor.Hypervisor, closeFn func())
	// Spec returns the spec of a test guest. When the guest reads "hello" followed by a number on
	// its console, it must echo that input. It must shut down when its power button is pressed.
	// Every returned spec must have one disk, and the disk must be the same in all specs.
	Spec func(id string) hypervisor.Spec
	// Connect dials a guest that is waiting for an incoming migration.
	Connect func(g hypervisor.Guest, dir string) (net.Conn, error)
	// NoDiskLimits means that the driver must refuse disk limits.
	NoDiskLimits bool
	// BootMessage, if set, is what the guest prints once it has booted.
	BootMessage string
}

const hangTimeout = 5 * time.Minute // detects hangs; not a performance bound

// Run runs the conformance suite against a hypervisor.
func Run(t testing.TB, o Options) {
	r := &run{TB: t, Options: o}
	r.h, r.closeHypervisor = o.Open()
	defer func() { r.closeHypervisor() }()
	r.testUnsupported()
	g := r.testStart("a")
	g = r.testAdopt(g)
	r.testPause(g)
	r.testOptionalInterfaces(g)
	g = r.testSaveRestore(g, "b")
	g = r.testMigrate(g, "c")
	r.testShutdown(g)
}

// run holds the state of one run of the suite.
type run struct {
	testing.TB
	Options
	h               hypervisor.Hypervisor
	closeHypervisor func()
	typed           int
}

func (r *run) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatalf("%v", err)
	}
}

// checkGuests checks that the hypervisor lists exactly the given guests.
func (r *run) checkGuests(want ...string) {
	r.Helper()
	got, err := r.h.List(r.Context())
	if slices.Sort(got); err != nil || !slices.Equal(got, want) {
		r.Fatalf("List() = %v, %v; want %v", got, err, want)
	}
}

// waitStatus waits until the guest has the given status.
func (r *run) waitStatus(g hypervisor.Guest, want hypervisor.Status) {
	r.Helper()
	for deadline := time.Now().Add(hangTimeout); ; time.Sleep(10 * time.Millisecond) {
		got, err := g.Status(r.Context())
		if err == nil && got == want {
			return
		}
		if time.Now().After(deadline) || want.State == hypervisor.Running && got.State == hypervisor.ShutDown {
			r.Fatalf("guest %s is %+v, %v; want %+v", g.ID(), got, err, want)
		}
	}
}

// checkAlive waits until the guest echoes a new word on its console.
func (r *run) checkAlive(g hypervisor.Guest) {
	r.Helper()
	r.waitStatus(g, hypervisor.Status{State: hypervisor.Running})
	r.typed++
	word := fmt.Sprintf("hello%d.", r.typed)
	r.expect(g, word+"\n", word)
}

// expect types input at the guest's console until the console has printed word.
func (r *run) expect(g hypervisor.Guest, input, word string) {
	r.Helper()
	console, err := g.Console(r.Context())
	r.ok(err)
	heard := make(chan struct{})
	var reading sync.WaitGroup
	reading.Go(func() {
		var got []byte
		for b := make([]byte, 1000); ; {
			n, err := console.Read(b)
			if got = append(got, b[:n]...); bytes.Contains(got, []byte(word)) {
				close(heard)
				_, _ = io.Copy(io.Discard, console)
				return
			}
			if err != nil {
				return
			}
		}
	})
	defer reading.Wait()
	defer console.Close()
	for timeout := time.After(hangTimeout); ; {
		// Retry, because the guest may not be reading yet or may be in the middle of printing a
		// line.
		_, _ = console.Write([]byte(input))
		select {
		case <-heard:
			return
		case <-timeout:
			r.Fatalf("guest %s has not printed %q", g.ID(), word)
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// testUnsupported checks that specs outside the driver's capabilities are rejected and leave no
// guest behind.
func (r *run) testUnsupported() {
	has := r.h.Capabilities()
	if len(has.Kinds) == 0 {
		r.Error("the driver lists no kind of workload, so a registry would never select it")
	}
	for _, kind := range []hypervisor.DiskKind{hypervisor.NBD, hypervisor.RBD, hypervisor.Path, hypervisor.CD} {
		if spec := r.Spec("x"); !slices.Contains(has.Disks, kind) {
			spec.Disks[0].Kind = kind
			_, err := r.h.Start(r.Context(), spec)
			r.checkUnsupported(err, "a disk of kind "+string(kind))
		}
	}
	for _, kind := range []hypervisor.NetworkKind{hypervisor.UserMode, hypervisor.Tap} {
		if spec := r.Spec("x"); !slices.Contains(has.Networks, kind) {
			spec.Networks = []hypervisor.Network{{Kind: kind}}
			_, err := r.h.Start(r.Context(), spec)
			r.checkUnsupported(err, "a network of kind "+string(kind))
		}
	}
	r.checkGuests()
}

func (r *run) checkUnsupported(err error, what string) {
	r.Helper()
	if !errors.Is(err, hypervisor.ErrUnsupported) {
		r.Fatalf("%s: %v, want ErrUnsupported", what, err)
	}
}

func (r *run) testStart(id string) hypervisor.Guest {
	g, err := r.h.Start(r.Context(), r.Spec(id))
	r.ok(err)
	if r.BootMessage != "" {
		r.expect(g, "", r.BootMessage)
	}
	r.checkAlive(g)
	r.checkGuests(id)
	if platform, err := g.Platform(r.Context()); g.ID() != id || err != nil || platform.Machine == "" || platform.Version == "" {
		r.Fatalf("guest %s has ID %s; Platform() = %+v, %v", id, g.ID(), platform, err)
	}
	return g
}

// testAdopt checks that a restarted daemon adopts a guest that the previous daemon process started.
func (r *run) testAdopt(g hypervisor.Guest) hypervisor.Guest {
	r.closeHypervisor()
	r.h, r.closeHypervisor = r.Open()
	r.checkGuests(g.ID())
	again, err := r.h.Adopt(r.Context(), g.ID())
	r.ok(err)
	if again.PID() != g.PID() {
		r.Fatalf("adopted guest has pid %d, want %d", again.PID(), g.PID())
	}
	r.checkAlive(again)
	if _, err := r.h.Adopt(r.Context(), "nobody"); !errors.Is(err, os.ErrNotExist) {
		r.Fatalf("adopt nonexistent guest: %v, want ErrNotExist", err)
	}
	return again
}

func (r *run) testPause(g hypervisor.Guest) {
	r.ok(g.Pause(r.Context()))
	r.waitStatus(g, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest})
	r.ok(g.Resume(r.Context()))
	r.checkAlive(g)
}

// testOptionalInterfaces exercises the smaller optional interfaces. The guest has no agent.
func (r *run) testOptionalInterfaces(g hypervisor.Guest) {
	ctx := r.Context()
	if screen, ok := g.(hypervisor.Screen); ok {
		picture, err := screen.Screenshot(ctx)
		if err != nil || !bytes.HasPrefix(picture, []byte("\x89PNG")) {
			r.Fatalf("screenshot of %d bytes is not a PNG: %v", len(picture), err)
		}
		display, err := screen.Display(ctx)
		r.ok(err)
		r.ok(display.Close())
	}
	if limiter, ok := g.(hypervisor.Limiter); ok {
		r.ok(limiter.SetLimits(ctx, hypervisor.Limits{CPUPercent: 100}))
		if err := limiter.SetLimits(ctx, hypervisor.Limits{DiskIOPS: 1000}); r.NoDiskLimits {
			r.checkUnsupported(err, "a disk limit")
		} else {
			r.ok(err)
		}
		r.ok(limiter.SetLimits(ctx, hypervisor.Limits{}))
	}
	if publisher, ok := g.(hypervisor.Publisher); ok {
		r.ok(publisher.SetPorts(ctx, nil))
	}
	if plugger, ok := g.(hypervisor.Plugger); ok {
		has, err := plugger.Devices(ctx)
		if err != nil || !slices.Equal(has.Disks, []int{r.Spec("x").Disks[0].Slot}) {
			r.Fatalf("Devices() = %+v, %v", has, err)
		}
		for _, kind := range []hypervisor.DiskKind{hypervisor.NBD, hypervisor.RBD, hypervisor.Path, hypervisor.CD} {
			if !slices.Contains(r.h.Capabilities().Disks, kind) {
				r.checkUnsupported(plugger.AddDisk(ctx, hypervisor.Disk{Slot: 5, Kind: kind}), "hot-plug a disk of kind "+string(kind))
			}
		}
	}
	var silent []error
	if talker, ok := g.(hypervisor.GuestAgent); ok {
		_, err := talker.Info(ctx)
		silent = append(silent, err, talker.SetClock(ctx))
	}
	if freezer, ok := g.(hypervisor.Freezer); ok {
		silent = append(silent, freezer.Freeze(ctx), freezer.Thaw(ctx))
	}
	for i, err := range silent {
		if !errors.Is(err, hypervisor.ErrNoAgent) {
			r.Fatalf("agent call %d without an agent: %v, want ErrNoAgent", i, err)
		}
	}
	r.checkAlive(g)
}

// testSaveRestore saves a guest's memory and restores it into a new guest.
func (r *run) testSaveRestore(g hypervisor.Guest, id string) hypervisor.Guest {
	saver, saves := g.(hypervisor.Saver)
	restorer, restores := r.h.(hypervisor.Restorer)
	if !saves || !restores {
		return g
	}
	platform, err := g.Platform(r.Context())
	r.ok(err)
	_, err = saver.PrepareSave(r.Context())
	if errors.Is(err, hypervisor.ErrUnsupported) {
		return g // the guest's configuration does not support saving
	}
	r.ok(err)
	r.ok(g.Pause(r.Context()))
	saved, err := saver.Save(r.Context(), false)
	r.ok(err)
	memory, err := os.Create(filepath.Join(r.TempDir(), "memory"))
	r.ok(err)
	defer memory.Close()
	size, err := io.Copy(memory, saved.Memory)
	r.ok(errors.Join(err, saved.Memory.Close()))
	if now, err := g.Status(r.Context()); err != nil || now.State == hypervisor.Running {
		r.Fatalf("guest status after Save = %+v, %v; want not running", now, err)
	}
	r.ok(g.Kill(r.Context()))

	spec, broken := r.Spec(id), errors.New("stream interrupted")
	spec.Machine = platform.Machine
	if _, err := restorer.Restore(r.Context(), spec,
		io.MultiReader(io.NewSectionReader(memory, 0, size/2), failingReader{broken})); !errors.Is(err, broken) {
		r.Fatalf("restore from an interrupted stream: %v", err)
	}
	r.checkGuests()
	spec = r.Spec(id) // The failed guest may have taken a veth pair with it.
	spec.Machine = platform.Machine
	g, err = restorer.Restore(r.Context(), spec, io.NewSectionReader(memory, 0, size))
	r.ok(err)
	r.waitStatus(g, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest})
	r.ok(g.Resume(r.Context()))
	r.checkAlive(g)
	return g
}

type failingReader struct{ error }

func (f failingReader) Read([]byte) (int, error) { return 0, f.error }

// testMigrate cancels one live migration and then completes a second.
func (r *run) testMigrate(g hypervisor.Guest, id string) hypervisor.Guest {
	migrator, migrates := g.(hypervisor.Migrator)
	receiver, receives := r.h.(hypervisor.Receiver)
	if !migrates || !receives {
		return g
	}
	send := func(id string) hypervisor.Guest {
		spec := r.Spec(id)
		to, err := receiver.Receive(r.Context(), spec)
		r.ok(err)
		r.waitStatus(to, hypervisor.Status{State: hypervisor.Receiving})
		conns := make([]net.Conn, max(1, spec.MigrationConnections))
		for i := range conns {
			conns[i], err = r.Connect(to, spec.Dir)
			r.ok(err)
		}
		err = migrator.Send(r.Context(), conns, func(hypervisor.Transfer) {})
		if errors.Is(err, hypervisor.ErrUnsupported) {
			r.checkAlive(g)
			r.ok(to.Kill(r.Context()))
			return nil
		}
		r.ok(err)
		r.waitStatus(g, hypervisor.Status{State: hypervisor.Switchover})
		return to
	}
	to := send(id + "-never")
	if to == nil {
		return g
	}
	r.ok(migrator.StopSending(r.Context()))
	r.checkAlive(g)
	r.ok(to.Kill(r.Context()))

	to = send(id)
	_, err := migrator.Finish(r.Context())
	r.ok(err)
	r.waitStatus(g, hypervisor.Status{State: hypervisor.Migrated})
	r.waitStatus(to, hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest})
	r.ok(g.Kill(r.Context()))
	r.ok(to.Resume(r.Context()))
	r.checkAlive(to)
	return to
}

// testShutdown checks that a guest shuts down when its power button is pressed, and stays listed
// until it is killed.
func (r *run) testShutdown(g hypervisor.Guest) {
	r.ok(g.PowerDown(r.Context()))
	r.waitStatus(g, hypervisor.Status{State: hypervisor.ShutDown})
	r.checkGuests(g.ID())
	r.ok(g.Kill(r.Context()))
	ctx, cancel := context.WithTimeout(r.Context(), hangTimeout)
	defer cancel()
	select {
	case <-g.Done():
	case <-ctx.Done():
		r.Fatalf("killed guest did not exit")
	}
	if how := g.ExitReason(); how != "signal: killed" {
		r.Fatalf("killed guest exited with %q", how)
	}
	r.checkGuests()
	if _, err := r.h.Adopt(r.Context(), g.ID()); !errors.Is(err, os.ErrNotExist) {
		r.Fatalf("adopt killed guest: %v, want ErrNotExist", err)
	}
}
