package network

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/host/tcpmem"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testCluster has two servers, a and b. Each test chooses where its guests run.
type testCluster struct {
	t    *testing.T
	a, b *Ports

	mu        sync.Mutex
	published []Publication
	changed   chan struct{}
	local     map[Target]string
	addresses map[string]chan string // server and port → listening address
}

func newTestCluster(t *testing.T, change ...func(*Options)) *testCluster {
	w := &testCluster{
		t: t, changed: make(chan struct{}), local: map[Target]string{},
		addresses: map[string]chan string{},
	}
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	t.Cleanup(func() { cancel(); done.Wait() })
	start := func(id string) *Ports {
		o := Options{
			Address:   "127.0.0.1",
			ServerID:  id,
			Published: w.get,
			LocalPort: func(target Target) (string, bool) {
				w.mu.Lock()
				defer w.mu.Unlock()
				address, ok := w.local[target]
				return address, ok
			},
			Dial: func(ctx context.Context, server string) (net.Conn, error) {
				if server != "b" {
					return nil, errors.New("no such server")
				}
				return w.dialTunnel(ctx, &done)
			},
			Busy:       func(Publication, error) {},
			Log:        slog.New(slog.DiscardHandler),
			RetryAfter: time.Millisecond,
			Sockets:    tcpmem.NewBudget(tcpmem.DefaultLimit()),
			Listen: func(ctx context.Context, network, address string) (net.Listener, error) {
				_, port, _ := net.SplitHostPort(address)
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err == nil {
					w.listenAddr(id, port) <- ln.Addr().String()
				}
				return ln, err
			},
		}
		for _, c := range change {
			c(&o)
		}
		p := NewPorts(o)
		done.Go(func() { o.Sockets.Run(ctx) })
		done.Go(func() {
			if err := p.Run(ctx); err != nil {
				t.Error(err)
			}
		})
		return p
	}
	w.a, w.b = start("a"), start("b")
	return w
}

// dialTunnel creates a TCP connection, and makes test server b serve the other end as a tunnel.
func (w *testCluster) dialTunnel(ctx context.Context, done *sync.WaitGroup) (net.Conn, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer ln.Close()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		return nil, err
	}
	peer, err := ln.Accept()
	if err != nil {
		return nil, err
	}
	done.Go(func() { w.b.ServeTunnel(context.WithoutCancel(ctx), peer) })
	return conn, nil
}

func (w *testCluster) get() ([]Publication, <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.published, w.changed
}

func (w *testCluster) publish(p ...Publication) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.published = p
	close(w.changed)
	w.changed = make(chan struct{})
}

func (w *testCluster) listenAddr(server, port string) chan string {
	w.mu.Lock()
	defer w.mu.Unlock()
	c := w.addresses[server+port]
	if c == nil {
		c = make(chan string, 1)
		w.addresses[server+port] = c
	}
	return c
}

func (w *testCluster) dial(address string) *net.TCPConn {
	w.t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = conn.Close() })
	return conn.(*net.TCPConn)
}

// guest simulates a guest's port. After the client half-closes the connection, the port echoes its
// input in upper case.
func (w *testCluster) guest(target Target) {
	w.serveTarget(target, func(conn net.Conn) {
		b, err := io.ReadAll(conn)
		if err == nil {
			_, _ = conn.Write(bytes.ToUpper(b))
		}
	})
}

// serveTarget calls the given handler for each connection to a guest's port. The handler does not
// need to close the connection.
func (w *testCluster) serveTarget(target Target, serve func(net.Conn)) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	var done sync.WaitGroup
	w.t.Cleanup(func() { _ = ln.Close(); done.Wait() })
	w.mu.Lock()
	w.local[target] = ln.Addr().String()
	w.mu.Unlock()
	done.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			done.Go(func() {
				defer conn.Close()
				serve(conn)
			})
		}
	})
}

var web = Target{MachineID: "M1", GuestPort: 80}

func roundTrip(t *testing.T, conn *net.TCPConn, what string) (string, error) {
	t.Helper()
	if _, err := conn.Write([]byte(what)); err != nil {
		return "", err
	}
	if err := conn.CloseWrite(); err != nil {
		return "", err
	}
	b, err := io.ReadAll(conn)
	return string(b), err
}

func TestEveryServerForwardsToGuest(t *testing.T) {
	for _, at := range []string{"a", "b"} {
		t.Run(at, func(t *testing.T) {
			w := newTestCluster(t)
			w.guest(web)
			w.publish(Publication{Port: 8080, Target: web, ServerID: "b"})
			conn := w.dial(<-w.listenAddr(at, "8080"))
			// The payload is larger than any buffer on the path.
			long := strings.Repeat("abc", 1<<20)
			got, err := roundTrip(t, conn, long)
			if err != nil || got != strings.ToUpper(long) {
				t.Errorf("got %d bytes, %v", len(got), err)
			}
		})
	}
}

func TestUnreachableMachine(t *testing.T) {
	for name, p := range map[string]Publication{
		"not placed":     {Port: 8080, Target: web},
		"not local":      {Port: 8080, Target: web, ServerID: "a"},
		"not at b":       {Port: 8080, Target: web, ServerID: "b"},
		"unknown server": {Port: 8080, Target: web, ServerID: "c"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestCluster(t)
			w.publish(p)
			wantReset(t, <-w.listenAddr("a", "8080"))
		})
	}
}

// wantReset fails the test unless a new connection is reset, possibly during the handshake.
func wantReset(t *testing.T, address string) {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err == nil {
		defer conn.Close()
		_, err = conn.Read(make([]byte, 1))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v, want a reset", err)
	}
}

func TestConnectionsEndWhenTheMachineMoves(t *testing.T) {
	w := newTestCluster(t)
	w.guest(web)
	w.publish(Publication{Port: 8080, Target: web, ServerID: "b", Placement: 1})
	address := <-w.listenAddr("a", "8080")
	conn := w.dial(address)
	if _, err := conn.Write([]byte("before")); err != nil {
		t.Fatal(err)
	}
	w.waitForConn(8080)
	w.publish(Publication{Port: 8080, Target: web, ServerID: "a", Placement: 2})
	if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("got %v, want a reset", err)
	}
	if got, err := roundTrip(t, w.dial(address), "after"); err != nil || got != "AFTER" {
		t.Errorf("after the move: %q, %v", got, err)
	}
}

// waitForConn waits until the listener on test server a has registered a connection.
func (w *testCluster) waitForConn(port uint16) {
	w.t.Helper()
	for w.t.Context().Err() == nil {
		w.a.mu.Lock()
		l := w.a.listeners[portKey{port: port}]
		w.a.mu.Unlock()
		l.mu.Lock()
		n := len(l.conns)
		l.mu.Unlock()
		if n > 0 {
			return
		}
	}
}

func TestUnpublishedPortIsClosed(t *testing.T) {
	w := newTestCluster(t)
	w.guest(web)
	w.publish(Publication{Port: 8080, Target: web, ServerID: "a"})
	address := <-w.listenAddr("a", "8080")
	conn := w.dial(address)
	w.waitForConn(8080)
	w.publish()
	if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("got %v, want a reset", err)
	}
	if c, err := net.Dial("tcp", address); err == nil {
		_ = c.Close()
		t.Error("the port is still open")
	}
}

func TestPortInUse(t *testing.T) {
	type busyCall struct {
		port uint16
		busy bool
	}
	busy := make(chan busyCall, 10)
	var mu sync.Mutex
	tries := 0
	w := newTestCluster(t, func(o *Options) {
		listen := o.Listen
		if o.ServerID != "a" {
			return
		}
		o.Busy = func(p Publication, err error) { busy <- busyCall{p.Port, err != nil} }
		o.Listen = func(ctx context.Context, network, address string) (net.Listener, error) {
			mu.Lock()
			defer mu.Unlock()
			if tries++; tries < 4 {
				return nil, errors.New("address already in use")
			}
			return listen(ctx, network, address)
		}
	})
	w.guest(web)
	w.publish(Publication{Port: 8080, Target: web, ServerID: "a"})
	if got, err := roundTrip(t, w.dial(<-w.listenAddr("a", "8080")), "x"); err != nil || got != "X" {
		t.Errorf("after the port was free: %q, %v", got, err)
	}
	for _, want := range []busyCall{{8080, true}, {8080, false}} {
		if got := <-busy; got != want {
			t.Errorf("Busy called with %+v, want %+v", got, want)
		}
	}
	if len(busy) > 0 {
		t.Error("Busy was called too often")
	}
}

func TestHeader(t *testing.T) {
	for _, target := range []Target{{GuestPort: 80}, {MachineID: strings.Repeat("x", 65), GuestPort: 80}, {MachineID: "M"}} {
		if _, err := appendHeader(nil, target); err == nil {
			t.Errorf("%+v was encoded", target)
		}
	}
	for name, b := range map[string]string{
		"no id":       "\x00\x00\x50",
		"long id":     "\x41" + strings.Repeat("x", 0x41) + "\x00\x50",
		"port 0":      "\x01M\x00\x00",
		"cut":         "\x01M\x00",
		"cut id":      "\x05M",
		"empty":       "",
		"control":     "\x01\n\x00\x50",
		"not unicode": "\x01\xff\x00\x50",
	} {
		if target, err := readHeader(strings.NewReader(b)); err == nil {
			t.Errorf("%s: got %+v", name, target)
		}
	}
}

func FuzzHeader(f *testing.F) {
	good, err := appendHeader(nil, web)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(slices.Concat([]byte{clientPrefix}, []byte(net.ParseIP("192.0.2.1")), good))
	f.Add([]byte{64, 1, 2})
	f.Add([]byte{udpFlag | 1, 'M', 0, 53})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		target, err := readRequest(r)
		if err != nil {
			return
		}
		again, err := appendRequest(nil, target)
		if err != nil || !bytes.Equal(again, b[:len(b)-r.Len()]) {
			t.Errorf("%+v became %x, %v", target, again, err)
		}
	})
}

// TestLoadBalancing checks that a port with several backends is balanced round-robin, uses an
// unhealthy backend only as a last resort, and skips backends that do not respond.
func TestLoadBalancing(t *testing.T) {
	w := newTestCluster(t)
	var pubs []Publication
	for _, id := range []string{"M1", "M2", "M3", "M4"} {
		at := Target{MachineID: id, GuestPort: 80}
		pubs = append(pubs, Publication{Port: 8080, Target: at, ServerID: "a", Unhealthy: id == "M3"})
		if id != "M4" { // M4 does not listen
			w.serveTarget(at, func(conn net.Conn) { _, _ = io.WriteString(conn, id) })
		}
	}
	w.publish(pubs...)
	at := <-w.listenAddr("a", "8080")
	count := func() map[string]int {
		n := map[string]int{}
		for range 12 {
			who, err := io.ReadAll(w.dial(at))
			if err != nil {
				t.Fatal(err)
			}
			n[string(who)]++
		}
		return n
	}
	if n := count(); n["M1"] < 3 || n["M2"] < 3 || n["M1"]+n["M2"] != 12 {
		t.Errorf("connections per backend: %v", n)
	}
	w.publish(pubs[2:]...)
	for range 100 {
		// A connection to a backend that is being removed is reset, possibly before Dial returns.
		if conn, err := net.Dial("tcp", at); err == nil {
			who, _ := io.ReadAll(conn)
			if _ = conn.Close(); string(who) == "M3" {
				return
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Error("no connection reached the only responsive backend")
}
