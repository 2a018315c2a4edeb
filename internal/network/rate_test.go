package network

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/host/splice"
)

// pair returns both ends of a TCP connection.
func pair(t *testing.T) (a, b net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if a, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if b, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return a, b
}

// A machine's connections share one limiter per direction, which follows the configured limit. Data
// arrives intact.
func TestRates(t *testing.T) {
	var limit atomic.Uint64
	r := &rates{limit: func(string) uint64 { return limit.Load() }}
	guest1, far1 := pair(t)
	guest2, _ := pair(t)
	one, two := r.wrap(t.Context(), "m", guest1).(*limitedConn), r.wrap(t.Context(), "m", guest2).(*limitedConn)
	other := r.wrap(t.Context(), "n", guest2).(*limitedConn)
	if one.limiter != two.limiter || one.limiter == other.limiter {
		t.Error("want one limiter per machine")
	}
	data := bytes.Repeat([]byte("0123456789abcdef"), 10<<10) // ten chunks
	received := make(chan []byte, 1)
	go func() {
		got, _ := io.ReadAll(far1)
		received <- got
	}()
	for _, l := range []uint64{0, 1 << 30, 0} {
		limit.Store(l)
		if _, err := one.Write(data); err != nil {
			t.Fatal(err)
		}
		want := rate.Inf
		if l > 0 {
			want = rate.Limit(l)
		}
		if got := one.limiter.to.Limit(); got != want {
			t.Errorf("limit = %v, want %v", got, want)
		}
	}
	if err := one.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if got := <-received; !bytes.Equal(got, bytes.Repeat(data, 3)) {
		t.Errorf("received data differs: got %d bytes, sent %d", len(got), 3*len(data))
	}
	_, _, _ = one.Close(), two.Close(), other.Close()
	if len(r.all) != 0 {
		t.Errorf("limiters leaked: %v", r.all)
	}
}

// A limited write takes at least the time that the limit implies. This lower bound holds regardless
// of the load on the test host.
func TestRateIsEnforced(t *testing.T) {
	r := &rates{limit: func(string) uint64 { return 64 << 10 }}
	guest, far := pair(t)
	conn := r.wrap(t.Context(), "m", guest).(*limitedConn)
	go func() { _, _ = io.Copy(io.Discard, far) }()
	began := time.Now()
	if _, err := conn.Write(make([]byte, 3*chunkSize)); err != nil {
		t.Fatal(err)
	}
	// The first chunk fits in the burst.
	if took := time.Since(began); took < 2*time.Second*chunkSize/(64<<10) {
		t.Errorf("%d bytes at 64 KiB/s took %v", 3*chunkSize, took)
	}
	_ = conn.Close()
}

// Closing or resetting a connection interrupts a rate-limited write.
func TestRateEndsWithItsConnection(t *testing.T) {
	for name, end := range map[string]func(net.Conn){
		"closed": func(c net.Conn) { _ = c.Close() },
		"reset":  splice.Reset,
	} {
		t.Run(name, func(t *testing.T) {
			r := &rates{limit: func(string) uint64 { return 1 }}
			guest, far := pair(t)
			conn := r.wrap(t.Context(), "m", guest)
			done := make(chan error, 1)
			go func() {
				_, err := conn.Write(make([]byte, 10*chunkSize))
				done <- err
			}()
			// The first chunk fits in the burst, and then the write blocks.
			if _, err := io.ReadFull(far, make([]byte, chunkSize)); err != nil {
				t.Fatal(err)
			}
			end(conn)
			if err := <-done; err == nil {
				t.Error("write to a closed connection succeeded")
			}
			_ = conn.Close()
		})
	}
}

func TestRateForwardsEmptyDatagrams(t *testing.T) {
	far, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	guest, err := net.Dial("udp", far.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	conn := (&rates{limit: func(string) uint64 { return 0 }}).wrap(t.Context(), "m", guest)
	defer conn.Close()
	for _, datagram := range []string{"", "next"} {
		if _, err := conn.Write([]byte(datagram)); err != nil {
			t.Fatal(err)
		}
	}
	if n, _, err := far.ReadFrom(make([]byte, 8)); n != 0 || err != nil {
		t.Errorf("the first datagram has %d bytes: %v", n, err)
	}
}
