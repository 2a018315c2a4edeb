package harness

import (
	"bufio"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// EchoSession is a TCP connection from a cluster client to an echo server. The test fails if the
// connection breaks or a line is lost or corrupted.
type EchoSession struct {
	c               *Cluster
	conn            net.Conn
	closed          atomic.Bool
	wg              sync.WaitGroup
	echoed, longest atomic.Int64
}

// AcceptsTCP reports whether address accepts a TCP connection from the clients' network.
func (c *Cluster) AcceptsTCP(address string) bool {
	conn, err := c.DialContext(c.T.Context(), "tcp", address)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// StartEchoServer makes the guest echo the next connection to port 7.
func (k *Console) StartEchoServer() {
	k.c.T.Helper()
	k.Send("rm -f /back; mkfifo /back; nc -l -p 7 0<>/back 1>/back & sleep 1; echo repeats $((6 * 7))\n")
	k.Expect("repeats 42")
}

// StartEchoSession waits until address accepts a connection. It then sends a line every 10 ms and
// verifies the echo, until Close is called or the test ends.
func (c *Cluster) StartEchoSession(address string) *EchoSession {
	c.T.Helper()
	t := &EchoSession{c: c}
	c.Eventually(address+" accepts connections", func() (ok bool) {
		var err error
		t.conn, err = c.DialContext(c.T.Context(), "tcp", address)
		return err == nil
	})
	t.wg.Go(t.sendLoop)
	t.wg.Go(t.receiveLoop)
	c.T.Cleanup(t.Close)
	return t
}

func (t *EchoSession) sendLoop() {
	for n := 1; !t.closed.Load(); n++ {
		if _, err := fmt.Fprintln(t.conn, n); err != nil && !t.closed.Load() {
			t.c.T.Errorf("send line %d: %v", n, err)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (t *EchoSession) receiveLoop() {
	lines, last := bufio.NewReader(t.conn), time.Now()
	for {
		line, err := lines.ReadString('\n')
		if err != nil { // Close may cut a line short, so an incomplete line is not verified.
			if !t.closed.Load() {
				t.c.T.Errorf("connection closed after %d lines: %v", t.echoed.Load(), err)
			}
			return
		}
		if want := fmt.Sprintln(t.echoed.Add(1)); line != want {
			t.c.T.Errorf("line %q was echoed as %q", want, line)
			return
		}
		now := time.Now()
		t.longest.Store(max(t.longest.Load(), int64(now.Sub(last))))
		last = now
	}
}

// WaitForProgress waits until more lines have been echoed.
func (t *EchoSession) WaitForProgress() {
	t.c.T.Helper()
	before := t.echoed.Load()
	t.c.Eventually("the connection makes progress", func() bool { return t.c.T.Failed() || t.echoed.Load() > before+50 })
	if t.c.T.Failed() {
		t.c.T.FailNow()
	}
}

// Echoed returns the number of lines echoed so far.
func (t *EchoSession) Echoed() int64 { return t.echoed.Load() }

// LongestGap returns the longest interval between two echoed lines since the previous call.
func (t *EchoSession) LongestGap() time.Duration { return time.Duration(t.longest.Swap(0)) }

// Close closes the connection.
func (t *EchoSession) Close() {
	t.closed.Store(true)
	_ = t.conn.Close()
	t.wg.Wait()
}
