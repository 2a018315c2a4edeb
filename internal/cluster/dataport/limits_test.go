package dataport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

func TestDataPortLimitsUnauthenticatedConnections(t *testing.T) {
	const capacity = 4
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	echo := func(_ context.Context, conn *tls.Conn, _ string) { _, _ = io.Copy(conn, conn); _ = conn.Close() }
	d := &Port{
		config:  &tls.Config{Certificates: certified.TLS.Certificates},
		allow:   func(context.Context, tls.ConnectionState) (string, error) { return "s", nil },
		revoked: func(tls.ConnectionState) (bool, <-chan struct{}) { return false, nil },
		limited: func(string) bool { return false },
		serve:   map[string]Handler{"": echo},
		pending: peerlimit.NewPending(capacity),
		log:     slog.New(slog.DiscardHandler),
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	var running sync.WaitGroup
	running.Go(func() { _ = d.run(t.Context(), ln) })
	t.Cleanup(running.Wait)
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", ln.Addr().String())
		must(err)
		t.Cleanup(func() { _ = conn.Close() })
		must(conn.SetDeadline(time.Now().Add(time.Minute)))
		return conn
	}
	var peer net.Conn
	for range 2 { // the peer connects during the first flood, and survives the second
		oldest, tracked := net.Pipe()
		must(oldest.SetDeadline(time.Now().Add(15 * time.Second)))
		d.pending.Track(tracked)
		for range capacity {
			dial()
		}
		if _, err := oldest.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Fatalf("the flood did not close the oldest connection: %v", err)
		}
		if peer == nil {
			peer = tls.Client(dial(), &tls.Config{InsecureSkipVerify: true})
		}
		_, _ = peer.Write([]byte{1}) // Read reports the error
		_, err := peer.Read(make([]byte, 1))
		must(err)
	}
}

func TestDataPortLimitsConfinedServers(t *testing.T) {
	d := &Port{limited: func(id string) bool { return id != "voter" }}
	var open func(id string, want int) int // opens nested connections, and returns how many were served
	open = func(id string, want int) (served int) {
		if want > 0 {
			d.withinLimit(id, func() { served = 1 + open(id, want-1) })
		}
		return served
	}
	for range 2 { // closed connections no longer count
		for id, want := range map[string]int{"confined": maxDataConnections, "voter": maxDataConnections + 1} {
			if got := open(id, maxDataConnections+1); got != want {
				t.Errorf("%s: %d connections were served, want %d", id, got, want)
			}
		}
	}
}
