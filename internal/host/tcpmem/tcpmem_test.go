package tcpmem

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"
)

// connect returns an accepted connection in b, and its peer.
func connect(t *testing.T, b *Budget) (near, far net.Conn) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if far, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = far.Close() })
	_ = far.SetReadDeadline(time.Now().Add(time.Minute))
	if near, err = b.Listener(ln).Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = near.(conn).TCPConn.Close() })
	return near, far
}

// fill writes until the peer accepts no more, and returns the number of bytes.
func fill(t *testing.T, c net.Conn) (total int64) {
	for {
		_ = c.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		n, err := c.Write(make([]byte, 32<<10))
		total += int64(n)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded) && n == 0 && total > 0:
			return total
		case err != nil && !errors.Is(err, os.ErrDeadlineExceeded):
			t.Fatal(err)
		}
	}
}

// transfer lets the kernel grow the buffers of a connection.
func transfer(t *testing.T, to, from net.Conn) {
	const size = 64 << 20
	written := make(chan error)
	go func() {
		_, err := from.Write(make([]byte, size))
		written <- err
	}()
	if _, err := io.CopyN(io.Discard, to, size); errors.Join(err, <-written) != nil {
		t.Fatal("the transfer failed:", err)
	}
}

func TestStalledSocketsHoldLittle(t *testing.T) {
	near, far := connect(t, NewBudget(0))
	LimitWindow(near.(conn).TCPConn)
	transfer(t, far, near)
	transfer(t, near, far)
	fill(t, near)
	fill(t, far)
	if input, output, _ := queues(near.(conn)); input > 3*windowBytes || output > 4*unsentBytes {
		t.Errorf("the socket holds %d KiB of input and %d KiB of output", input>>10, output>>10)
	}
}

func TestVictims(t *testing.T) {
	idle, answering := &socket{}, &socket{held: 4 << 10}
	fast, slow, stalled := &socket{held: 4 << 20, recent: 80 << 20}, &socket{held: 1 << 20, recent: 1 << 20}, &socket{held: 256 << 10}
	for limit, want := range map[uint64][]*socket{
		6 << 20:           nil,
		5<<20 + 4<<10:     {stalled},
		5<<20 + 4<<10 - 1: {stalled, slow},
	} {
		if got := victims([]*socket{idle, fast, answering, slow, stalled}, limit); !slices.Equal(got, want) {
			t.Errorf("limit %d: got %v, want %v", limit, got, want)
		}
	}
}

func TestStalledSocketsAreReset(t *testing.T) {
	for name, then := range map[string]func(near, far net.Conn){
		"open":   func(_, _ net.Conn) {},
		"closed": func(near, _ net.Conn) { _ = near.Close() },
		// The FIN takes memory as input, but does not make the kernel reset the connection. Data that is out of order does the same.
		"closed by both": func(near, far net.Conn) {
			_ = far.(*net.TCPConn).CloseWrite()
			for input := uint64(0); input == 0; time.Sleep(time.Millisecond) {
				input, _, _ = queues(near.(conn))
			}
			_ = near.Close()
		},
	} {
		b := NewBudget(0)
		idle, _ := connect(t, b)
		near, far := connect(t, b)
		fill(t, near)
		then(near, far)
		sockets := b.enforce(b.enforce(nil))
		if _, err := io.Copy(io.Discard, far); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%s: the peer got %v, want a reset", name, err)
		}
		if _, err := idle.Write([]byte{0}); err != nil || len(sockets) != 1 {
			t.Errorf("%s: an idle connection got %v, and %d sockets count", name, err, len(sockets))
		}
	}
}

func TestRecentTrafficProtectsASocket(t *testing.T) {
	b := NewBudget(DefaultLimit())
	near, far := connect(t, b)
	transfer(t, far, near)
	fill(t, near)
	s := b.enforce(nil)[0]
	before := s.drainTime()
	for range 8 * historyIntervals {
		s.update()
	}
	if before > 0.01 || s.drainTime() < 0.1 {
		t.Errorf("the drain time is %v after the transfer, and %v much later", before, s.drainTime())
	}
}

func TestClosedSocketDeliversItsData(t *testing.T) {
	stopped, stop := context.WithCancel(t.Context())
	stop()
	for name, then := range map[string]func(*Budget, []*socket){
		"it drains":        func(b *Budget, sockets []*socket) { b.enforce(sockets) },
		"the budget stops": func(b *Budget, sockets []*socket) { b.added = sockets; b.Run(stopped) },
	} {
		b := NewBudget(DefaultLimit())
		near, far := connect(t, b)
		sent := fill(t, near)
		_ = near.Close()
		if _, err := near.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: a read after the close got %v", name, err)
		}
		sockets := b.enforce(nil)
		duplicate := sockets[0].handle
		if n, err := io.Copy(io.Discard, far); n != sent || err != nil {
			t.Errorf("%s: the peer got %d bytes and %v, want %d bytes", name, n, err, sent)
		}
		_ = far.Close() // This acknowledges the data without a delay.
		if then(b, sockets); duplicate.Close() == nil {
			t.Errorf("%s: the duplicate is still open", name)
		}
	}
}
