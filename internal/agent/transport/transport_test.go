package transport

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.uber.org/goleak"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Canceling a migration closes its connection, which unblocks the sender.
func TestConnectionClosesWithContext(t *testing.T) {
	c, _ := receiver(t)
	there, far := net.Pipe()
	defer far.Close()
	c.Dial = func(context.Context, string) (net.Conn, error) { return there, nil }
	go func() {
		var asked [1 + 3]byte
		_, _ = io.ReadFull(far, asked[:])
		_, _ = far.Write([]byte{stateReady})
	}()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	line, err := c.Open(ctx, "x", "m-4")
	if err != nil {
		t.Fatal(err)
	}
	defer line.Close()
	sent := make(chan error, 1)
	go func() {
		for { // The peer never reads.
			if _, err := line.Write(make([]byte, 1<<20)); err != nil {
				sent <- err
				return
			}
		}
	}()
	cancel()
	if err := <-sent; err == nil {
		t.Error("write succeeded after cancellation")
	}
}

// receiver returns the transport of server b. Machine m is migrating from server a to server b. The
// catalog view of server b stays empty until the test calls the returned follow function.
func receiver(t *testing.T) (c *Transport, follow func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	store, err := catalog.Create(ctx, catalogtest.Start(t), &argonv1.Cluster{Id: "c", Name: "test"})
	if err != nil {
		t.Fatal(err)
	}
	err = store.Machines.Create(ctx, &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "m"}, Assignment: &catalogv1.Assignment{
			ServerId: "a", Epoch: 3,
			Migration: &argonv1.Migration{Id: "i", ToServerId: "b", Epoch: 4, Phase: argonv1.MigrationPhase_MIGRATION_PHASE_COPYING},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "state-") // Keep the socket paths short.
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	view := catalog.NewView(store, log)
	c = &Transport{
		Awaits: agent.New(agent.Options{ServerID: "b", View: view}).Awaits,
		Dir:    func(guestID string) string { return filepath.Join(dir, guestID) }, Log: log,
	}
	var wg sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		wg.Wait()
		_ = os.RemoveAll(dir)
	})
	return c, func() { wg.Go(func() { _ = view.Run(ctx) }) }
}

// A migration is accepted even if it arrives before this server's view shows it. Unexpected
// migrations are refused.
func TestAcceptMigration(t *testing.T) {
	c, follow := receiver(t)
	socket := hypervisor.IncomingSocket(c.Dir("m-4"))
	if err := os.MkdirAll(filepath.Dir(socket), 0o700); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for _, tt := range []struct {
		from, guest string
		want        byte
	}{{"a", "m-4", stateReady}, {"z", "m-4", stateRefused}, {"a", "m-3", stateRefused}, {"a", "x-4", stateRefused}} {
		here, there := net.Pipe()
		answer := make(chan byte, 1)
		go func() {
			_, _ = there.Write(append([]byte{byte(len(tt.guest))}, tt.guest...))
			if follow != nil {
				follow()
				follow = nil
			}
			var got [1]byte
			_, _ = io.ReadFull(there, got[:])
			answer <- got[0]
		}()
		receive, err := c.accept(t.Context(), here, tt.from)
		if got := <-answer; got != tt.want || (err == nil) != (tt.want == stateReady) {
			t.Errorf("migration of %s from %s: reply %d, %v", tt.guest, tt.from, got, err)
		}
		_, _ = here.Close(), there.Close()
		if receive != nil {
			_ = receive(t.Context(), here) // It closes the guest's socket.
		}
	}
}

// A compromised QEMU must not be able to redirect the migration stream to another socket on the
// host.
func TestIncomingSocketIsNotFollowed(t *testing.T) {
	c, follow := receiver(t)
	follow()
	socket, admin := hypervisor.IncomingSocket(c.Dir("m-4")), c.Dir("admin.sock")
	if err := errors.Join(os.MkdirAll(filepath.Dir(socket), 0o700), os.Symlink(admin, socket)); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("unix", admin)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	here, there := net.Pipe()
	var source sync.WaitGroup
	defer source.Wait()
	defer here.Close()
	source.Go(func() {
		_, _ = there.Write([]byte("\x03m-4"))
		_, _ = io.Copy(io.Discard, there)
	})
	if _, err := c.accept(t.Context(), here, "a"); !errors.Is(err, nofollow.ErrUnsafe) {
		t.Errorf("got %v, want ErrUnsafe", err)
	}
}
