package multipath

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const mainAddress, dataAddress = "main:1", "data:1"

// behavior is how an address responds to a dial.
type behavior int

const (
	accepts behavior = iota
	refuses
	drops
	// dropsOnce loses the first attempt and accepts the others.
	dropsOnce
)

// addressedConn is a connection that knows which address accepted it.
type addressedConn struct {
	net.Conn
	address string
}

// monitorWith returns a Monitor that dials a simulated server with two addresses.
func monitorWith(main, data behavior) *Monitor {
	m := NewMonitor(slog.New(slog.DiscardHandler))
	m.SetAddresses("", map[string]string{"main": "data"})
	var dropped atomic.Bool
	m.dial = func(ctx context.Context, address string) (net.Conn, error) {
		switch b := map[string]behavior{mainAddress: main, dataAddress: data}[address]; {
		case b == refuses:
			return nil, syscall.ECONNREFUSED
		case b == drops, b == dropsOnce && !dropped.Swap(true):
			<-ctx.Done()
			return nil, ctx.Err()
		}
		conn, _ := net.Pipe()
		return addressedConn{conn, address}, nil
	}
	return m
}

func TestDial(t *testing.T) {
	const timeout = time.Second
	for _, tt := range []struct {
		name       string
		main, data behavior
		// failedAgo is how long ago the main address failed its probes, or zero if it never did.
		failedAgo time.Duration
		want      string
		after     time.Duration
	}{
		{"main address is preferred", accepts, accepts, 0, mainAddress, 0},
		{"main address is silent", drops, accepts, 0, dataAddress, headStart},
		{"main address refuses", refuses, accepts, 0, dataAddress, 0},
		{"main address has failed", drops, accepts, failureMemory - 1, dataAddress, 0},
		{"failure is forgotten", accepts, accepts, failureMemory, mainAddress, 0},
		{"networks fail in turn", accepts, drops, 1, mainAddress, headStart},
		{"daemon restarts without the data network", refuses, drops, 0, "", headStart},
		{"daemon restarts without the main network", drops, refuses, 0, "", 2 * headStart},
		{"both refuse", refuses, refuses, 0, "", 0},
		{"both are silent", drops, drops, 0, "", timeout},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, began := monitorWith(tt.main, tt.data), time.Now()
				if tt.failedAgo > 0 {
					m.failed[route{mainAddress, dataAddress}] = began.Add(-tt.failedAgo)
				}
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				conn, err := m.Dial(ctx, mainAddress, "")
				got, _ := conn.(addressedConn)
				if got.address != tt.want || (err == nil) != (tt.want != "") || time.Since(began) != tt.after {
					t.Errorf("connected to %q after %v (error: %v), want %q after %v", got.address, time.Since(began), err, tt.want, tt.after)
				}
			})
		})
	}
}

// quietConn returns a TCP connection that has been idle for as long as the probes take.
func quietConn(t *testing.T) net.Conn {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := dialTCP(t.Context(), ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = errors.Join(conn.Close(), ln.Close()) })
	// The kernel's idle time advances in steps of up to 10 ms.
	_ = conn.SetReadDeadline(time.Now().Add(silence + 20*time.Millisecond))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read from an idle connection: %v", err)
	}
	_ = conn.SetReadDeadline(time.Time{})
	return conn
}

func TestProbesAbortConnections(t *testing.T) {
	for _, tt := range []struct {
		name       string
		main, data behavior
		aborted    []string
	}{
		{"both respond", accepts, accepts, nil},
		{"main network fails", drops, accepts, []string{mainAddress}},
		{"data network fails", accepts, drops, []string{dataAddress}},
		{"both fail", drops, drops, nil},
		{"one probe is lost", dropsOnce, accepts, nil},
		{"other address does not listen", drops, refuses, nil},
		{"daemon is stopping", refuses, accepts, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			m := monitorWith(tt.main, tt.data)
			conns := map[route]net.Conn{}
			for _, r := range []route{{mainAddress, dataAddress}, {dataAddress, mainAddress}} {
				conns[r] = quietConn(t)
				m.Track(conns[r], r.address, r.other)
			}
			m.check(t.Context(), route{mainAddress, dataAddress})
			for r, conn := range conns {
				_, err := conn.Write([]byte{0})
				if want := slices.Contains(tt.aborted, r.address); (err != nil) != want || m.Failed(r.address, r.other) != want {
					t.Errorf("%s: write error %v, failed = %v; want aborted = %v", r.address, err, m.Failed(r.address, r.other), want)
				}
			}
		})
	}
}

// A server connects to the voters before it reads their data addresses from the catalog. The
// failure of one port also makes the monitor probe the others.
func TestRunFailsOverEarlierConnections(t *testing.T) {
	m := monitorWith(drops, accepts)
	dial := m.dial
	m.dial = func(ctx context.Context, address string) (net.Conn, error) {
		host, _, _ := net.SplitHostPort(address)
		return dial(ctx, host+":1")
	}
	m.SetAddresses("", nil)
	conn := quietConn(t)
	m.Track(conn, "main:2", "")
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { m.Run(t.Context()) })
	m.SetAddresses("", map[string]string{"main": "data"})
	m.Suspect(mainAddress, dataAddress)
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("read: %v, want the connection aborted", err)
	}
}

func TestStalled(t *testing.T) {
	for _, tt := range []struct {
		name string
		info unix.TCPInfo
		want bool
	}{
		{"idle", unix.TCPInfo{Last_ack_recv: 5000, Last_data_sent: 5000}, false},
		{"just sent", unix.TCPInfo{Unacked: 1, Last_ack_recv: 5000, Last_data_sent: 40}, false},
		{"busy", unix.TCPInfo{Unacked: 50}, false},
		{"unacknowledged", unix.TCPInfo{Unacked: 1, Last_ack_recv: 5000, Last_data_sent: 100}, true},
		{"retransmitting", unix.TCPInfo{Unacked: 1, Retransmits: 1, Last_ack_recv: 5000}, true},
		{"no route", unix.TCPInfo{Probes: 1}, true},
	} {
		if got := stalled(&tt.info); got != tt.want {
			t.Errorf("%s: stalled = %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestServeFollowsDataAddress(t *testing.T) {
	m := NewMonitor(slog.New(slog.DiscardHandler))
	m.SetAddresses("192.0.2.1", nil) // The host does not have this address.
	events := make(chan string, 8)
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	serving.Go(func() {
		m.Serve(t.Context(), 0, func(ln net.Listener) {
			host, _, _ := net.SplitHostPort(ln.Addr().String())
			events <- "open " + host
			_, _ = ln.Accept()
			events <- "closed " + host
		})
	})
	for _, step := range []struct {
		address string
		want    []string
	}{
		{"127.0.0.2", []string{"open 127.0.0.2"}},
		{"127.0.0.3", []string{"closed 127.0.0.2", "open 127.0.0.3"}},
		{"", []string{"closed 127.0.0.3"}},
	} {
		m.SetAddresses(step.address, nil)
		for range step.want {
			if got := <-events; !slices.Contains(step.want, got) {
				t.Fatalf("data address %q: got %q, want %q", step.address, got, step.want)
			}
		}
	}
}
