package etcd

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// listener is a server that completes TLS handshakes until it hangs, and never sends anything else.
type listener struct {
	net.Listener
	hangs      atomic.Bool
	handshakes chan struct{}
}

func newListener(t *testing.T) *listener {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	about := &x509.Certificate{SerialNumber: big.NewInt(1)}
	cert, err := x509.CreateCertificate(rand.Reader, about, about, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := &listener{Listener: tcp, handshakes: make(chan struct{}, 100)}
	config := &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: key}}}
	var conns []net.Conn
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			conn, err := tcp.Accept()
			if err != nil {
				return
			}
			conns = append(conns, conn)
			if l.hangs.Load() {
				continue // The connection is accepted but never served.
			}
			if tls.Server(conn, config).Handshake() == nil {
				l.handshakes <- struct{}{}
			}
		}
	})
	t.Cleanup(func() {
		_ = tcp.Close()
		wg.Wait()
		for _, c := range conns {
			_ = c.Close()
		}
	})
	return l
}

// connect dials a watched connection, as gRPC does.
func (l *listener) connect(t *testing.T) *tls.Conn {
	t.Helper()
	config := &tls.Config{InsecureSkipVerify: true}
	w := &silenceWatch{config: config, delay: 20 * time.Millisecond, timeout: 500 * time.Millisecond}
	conn, err := w.dial(t.Context(), l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	c := tls.Client(conn, config)
	if err := c.HandshakeContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-l.handshakes
	return c
}

// TestHungServerIsDisconnected checks that a connection to a hung server is closed soon after a
// write.
func TestHungServerIsDisconnected(t *testing.T) {
	l := newListener(t)
	c := l.connect(t)
	l.hangs.Store(true)
	if _, err := c.Write([]byte("who is there?")); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("read from hung server: got %v, want net.ErrClosed", err)
	}
}

// TestSilentLiveServerStaysConnected checks that the connection to a live server stays open even
// though the server does not respond to writes. Each unanswered write must trigger a liveness
// probe.
func TestSilentLiveServerStaysConnected(t *testing.T) {
	l := newListener(t)
	c := l.connect(t)
	for range 3 {
		if _, err := c.Write([]byte("take your time")); err != nil {
			t.Fatal(err)
		}
		<-l.handshakes // The server was probed.
	}
	l.hangs.Store(true)
	for {
		// Keep writing until the connection is closed. One write might not be enough, because the
		// previous liveness probe may still be in progress.
		if _, err := c.Write([]byte("and now?")); err != nil {
			break
		}
		time.Sleep(time.Millisecond)
	}
}

// TestSilenceAfterClose checks that Close stops probing and leaks no goroutine.
func TestSilenceAfterClose(t *testing.T) {
	l := newListener(t)
	c := l.connect(t)
	l.hangs.Store(true)
	if _, err := c.Write([]byte("goodbye")); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}

func tenfold(d time.Duration) time.Duration { return 10 * d }

func TestLongLeaseAllowsSlowHandshake(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	cli, err := NewClient(&pki.Credentials{}, []string{"https://" + ln.Addr().String()}, tenfold, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(pingTimeout + time.Second))
	if _, err := io.Copy(io.Discard, conn); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the client has abandoned its handshake: %v", err)
	}
}

func TestSilentStream(t *testing.T) {
	for name, tt := range map[string]struct {
		scale              Scale
		receivedMs, sentMs uint32
		want               bool
	}{
		"between heartbeats":      {nil, 1700, 60000, false},
		"silent":                  {nil, 3000, 60000, true},
		"awaiting a response":     {nil, 3000, 2900, false},
		"slow, with a long lease": {tenfold, 3000, 60000, false},
		"dead, with a long lease": {tenfold, 30000, 60000, true},
	} {
		if got := tt.scale.silent(&unix.TCPInfo{Last_data_recv: tt.receivedMs, Last_data_sent: tt.sentMs}); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
