// Package cork provides a connection layer between TCP and TLS. The layer coalesces small writes
// into one system call, and distinguishes a truncated stream from a clean close.
//
// The caller decides when to start and stop buffering writes (Cork and Uncork), because only the
// caller knows which writes form a batch. See packages mirror and replica.
package cork

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/argon-cluster/argon/internal/host/nonblock"
)

// bufferSize is the size in bytes of the read buffer and the flush threshold for corked writes.
const bufferSize = 128 << 10

// Conn is a buffered connection beneath TLS. TLS makes one system call for each 16 KiB record that
// it writes and two for each that it reads; Conn batches them. Reads are always buffered. Writes
// pass straight through, except between Cork and Uncork.
type Conn struct {
	net.Conn
	in *bufio.Reader // TLS ensures that there is only one reader.
	// The handshake field is the reader that Read uses at first. Read switches to a buffered reader
	// once ReadAhead has been called.
	handshake io.Reader

	mu      sync.Mutex
	pending []byte
	corked  bool
}

// New returns a Conn that takes ownership of nc.
func New(nc net.Conn) *Conn {
	nc = nonblock.New(nc)
	return &Conn{Conn: nc, in: bufio.NewReaderSize(nc, bufferSize)}
}

// NewDeferred is like New, but is meant for a peer that is not yet trusted: it does not allocate
// the read buffer until ReadAhead is called. Until then, the Conn reads from the handshake reader,
// which must itself read from nc.
func NewDeferred(nc net.Conn, handshake io.Reader) *Conn {
	return &Conn{Conn: nonblock.New(nc), handshake: handshake}
}

// ReadAhead allocates the read buffer of a Conn that NewDeferred created. It must not be called
// concurrently with Read.
func (c *Conn) ReadAhead() { c.in, c.handshake = bufio.NewReaderSize(c.Conn, bufferSize), nil }

// ErrTruncated is returned when the TCP connection ends without a TLS close_notify, because the
// peer died or aborted the connection.
var ErrTruncated = errors.New("connection closed unexpectedly")

// Read reads through the buffer and converts io.EOF to ErrTruncated. crypto/tls would otherwise
// treat a TCP close between two records as a clean end of stream. After a clean close, TLS sees
// close_notify first and never reads the EOF.
func (c *Conn) Read(p []byte) (n int, err error) {
	if c.in != nil {
		n, err = c.in.Read(p)
	} else {
		n, err = c.handshake.Read(p)
	}
	if errors.Is(err, io.EOF) {
		err = ErrTruncated
	}
	return n, err
}

// Buffered returns the number of bytes received but not yet read. Only the reading goroutine may
// call it.
func (c *Conn) Buffered() int {
	if c == nil || c.in == nil {
		return 0
	}
	return c.in.Buffered()
}

// Write writes p, or buffers it while the connection is corked.
func (c *Conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.corked {
		return c.Conn.Write(p)
	}
	c.pending = append(c.pending, p...)
	if len(c.pending) >= bufferSize {
		if err := c.flush(); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// Of returns the Conn beneath a TLS connection, or nil if there is none. Cork and Uncork are no-ops
// on a nil Conn.
func Of(nc net.Conn) *Conn {
	if t, ok := nc.(*tls.Conn); ok {
		nc = t.NetConn()
	}
	c, _ := nc.(*Conn)
	return c
}

// Cork starts buffering writes.
func (c *Conn) Cork() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.corked = true
}

// Uncork flushes the buffered writes and stops buffering.
func (c *Conn) Uncork() error {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.corked = false
	return c.flush()
}

func (c *Conn) flush() error {
	if len(c.pending) == 0 {
		return nil
	}
	_, err := c.Conn.Write(c.pending)
	c.pending = c.pending[:0]
	return err
}
