package network

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/tcpmem"
)

func TestListenersAreRestricted(t *testing.T) {
	var opened []string
	refused := 0
	p := NewPorts(Options{
		Address: "192.0.2.1", Log: slog.New(slog.DiscardHandler),
		Busy: func(Publication, error) { refused++ },
		Listen: func(_ context.Context, _, address string) (net.Listener, error) {
			opened = append(opened, address)
			return net.Listen("tcp", "127.0.0.1:0")
		},
	})
	defer p.reconcile(t.Context(), nil)
	loopback := netip.MustParseAddr("127.0.0.1")
	p.addresses, p.maxSockets = []netip.Addr{loopback}, 4
	published := []Publication{{Port: 1, Loopback: true}, {Port: 2}, {Port: 3, Loopback: true, Address: loopback}}
	p.reconcile(t.Context(), published)
	p.reconcile(t.Context(), append(published, Publication{Port: 4, Project: "shop"}))
	slices.Sort(opened)
	if want := []string{"127.0.0.1:1", "127.0.0.1:3", "192.0.2.1:1", "192.0.2.1:2"}; !slices.Equal(opened, want) || refused != 1 {
		t.Errorf("opened %v and refused %d, want %v and 1", opened, refused, want)
	}
}

// Each server must free its own sockets, because the other one may have memory to spare.
func TestStalledDownloadIsReset(t *testing.T) {
	for _, full := range []string{"a", "b"} {
		w := newTestCluster(t, func(o *Options) {
			if o.ServerID == full {
				o.Sockets = tcpmem.NewBudget(0)
			}
		})
		ended := make(chan error, 1)
		w.serveTarget(web, func(conn net.Conn) {
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			_, err := conn.Write(make([]byte, 128<<20))
			ended <- err
		})
		w.publish(Publication{Port: 8080, Target: web, ServerID: "b"})
		w.dial(<-w.listenAddr("a", "8080"))
		if err := <-ended; !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
			t.Errorf("server %s is full: the guest got %v, want a reset", full, err)
		}
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	w := newTestCluster(t, func(o *Options) { o.MaxConns = 1 })
	w.guest(web)
	w.publish(Publication{Port: 8080, Target: web, ServerID: "b"})
	address := <-w.listenAddr("a", "8080")
	first := w.dial(address)
	w.waitForConn(8080)
	w.dial(address)
	if _, err := first.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the first connection got %v, want a reset", err)
	}
}

// The limit is reached either where the clients connect, or where the guests run.
func TestFloodDisplacesOnlyItsOwnConnections(t *testing.T) {
	const limit = 100
	for _, full := range []string{"a", "b"} {
		w := newTestCluster(t, func(o *Options) {
			if o.ServerID == full {
				o.MaxConns = limit
			}
		})
		flooded := Target{MachineID: "M2", GuestPort: 80}
		w.serveTarget(flooded, func(conn net.Conn) {
			_, _ = conn.Write([]byte{0})
			_, _ = io.Copy(io.Discard, conn)
		})
		w.guest(web)
		w.publish(Publication{Port: 8080, Target: web, ServerID: "b", Project: "shop"},
			Publication{Port: 8081, Target: flooded, ServerID: "b", Project: "other"})
		quiet, busy := <-w.listenAddr("a", "8080"), <-w.listenAddr("a", "8081")
		before := w.dial(quiet)
		w.waitForConn(8080)
		for range 4 * limit {
			_, _ = w.dial(busy).Read(make([]byte, 1))
		}
		for when, conn := range map[string]*net.TCPConn{"before": before, "during": w.dial(quiet)} {
			if got, err := roundTrip(t, conn, "x"); err != nil || got != "X" {
				t.Errorf("server %s is full: a connection from %s the flood got %q and %v", full, when, got, err)
			}
		}
	}
}
