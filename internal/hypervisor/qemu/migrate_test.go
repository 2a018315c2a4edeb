package qemu

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/standby"
)

// destination starts a migration target for w's guest, on a standby disk that does not serve I/O
// yet.
func (w *fixture) destination() (hypervisor.Guest, *standby.Device) {
	w.t.Helper()
	spec := w.spec
	spec.ID, spec.Dir = "h", w.guestDir("h")
	spec.Disks = []hypervisor.Disk{{Socket: filepath.Join(w.dir, "standby.nbd"), Export: "s", Serial: "s1"}}
	disk := standby.New(w.disk.Size())
	server, err := nbd.Serve(context.Background(), nbd.Options{
		SocketPath: spec.Disks[0].Socket, Device: disk, Export: "s", Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		disk.Close()
		_ = server.Close()
	})
	if err := os.Mkdir(spec.Dir, 0o700); err != nil {
		w.t.Fatal(err)
	}
	g, err := w.hypervisor.Receive(w.t.Context(), spec)
	if err != nil {
		w.t.Fatal(err)
	}
	return g, disk
}

// dialTarget connects to the migration target.
func (w *fixture) dialTarget() []net.Conn {
	w.t.Helper()
	conn, err := net.Dial("unix", hypervisor.IncomingSocket(w.guestDir("h")))
	if err != nil {
		w.t.Fatal(err)
	}
	return []net.Conn{conn}
}

func status(t *testing.T, g hypervisor.Guest) hypervisor.RunState {
	t.Helper()
	s, err := g.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return s.State
}

// A migrated guest resumes in another QEMU process. That process does not access the disk until the
// guest is resumed.
func TestMigrate(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	h, disk := w.destination()
	if got := status(t, h); got != hypervisor.Receiving {
		t.Errorf("target state is %s, want receiving", got)
	}
	reports := 0
	if err := g.Send(t.Context(), w.dialTarget(), func(hypervisor.Transfer) { reports++ }); err != nil {
		t.Fatal(err)
	}
	if got := status(t, g); got != hypervisor.Switchover || reports == 0 {
		t.Errorf("before switchover: guest state is %s, progress was reported %d times", got, reports)
	}
	sent, err := g.Finish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%+v", sent)
	if a, b := status(t, g), status(t, h); a != hypervisor.Migrated || b != hypervisor.Paused {
		t.Errorf("after migration: source is %s, target is %s", a, b)
	}
	if err := g.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	disk.Activate(w.disk)
	if err := h.Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
	c = openConsole(t, h)
	c.send("w")
	c.expect("W")
}

// If a migration is canceled before the switchover, the guest resumes and can be migrated again.
func TestMigrationCancel(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	h, _ := w.destination()
	if err := g.Send(t.Context(), w.dialTarget(), func(hypervisor.Transfer) {}); err != nil {
		t.Fatal(err)
	}
	if err := g.StopSending(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
	c.send("x")
	c.expect("x")
	<-h.Done() // QEMU exits after an incomplete incoming migration
	if err := os.RemoveAll(w.guestDir("h")); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	h, _ = w.destination()
	err := g.Send(ctx, w.dialTarget(), func(hypervisor.Transfer) { cancel() })
	if err == nil {
		t.Error("Send succeeded despite cancellation")
	}
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
	<-h.Done()
}

// If the target dies during a migration, the guest resumes on the source.
func TestMigrationTargetDies(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	h, _ := w.destination()
	if err := g.Send(t.Context(), w.dialTarget(), func(hypervisor.Transfer) {}); err != nil {
		t.Fatal(err)
	}
	if err := h.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := g.Finish(t.Context()); err == nil {
		t.Error("Finish succeeded although the target is dead")
	}
	if err := g.StopSending(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitForStatus(t, g, hypervisor.Status{State: hypervisor.Running})
	c.send("x")
	c.expect("x")
}

// A migration can be rolled back after the destination has received all of the guest's state. The
// guest then resumes on the source server, but only when Resume is called.
func TestMigrationRollback(t *testing.T) {
	w := newFixture(t)
	g := w.start()
	c := openConsole(t, g)
	c.expect("booted")
	h, _ := w.destination()
	if err := g.Send(t.Context(), w.dialTarget(), func(hypervisor.Transfer) {}); err != nil {
		t.Fatal(err)
	}
	if _, err := g.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := h.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := g.StopSending(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := status(t, g); got != hypervisor.Migrated {
		t.Errorf("unexpected source state %s", got)
	}
	if err := g.Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.send("w")
	c.expect("W")
	if _, err := os.Stat(filepath.Join(w.guestDir("g"), "qemu.log")); err != nil {
		t.Error(err)
	}
}
