// Package qmp is a client for the QEMU Machine Protocol (QEMU's docs/interop/qmp-spec).
//
// It implements the greeting, capability negotiation, commands, responses and events. The meaning
// of individual commands belongs in package qemu.
package qmp

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// ErrClosed indicates that the connection is closed, most likely because QEMU exited.
var ErrClosed = errors.New("the connection to QEMU is closed")

// Error is an error response from QEMU.
type Error struct {
	Class string `json:"class"`
	Desc  string `json:"desc"`
}

func (e *Error) Error() string { return e.Desc }

// Event is an asynchronous QMP event.
type Event struct {
	Name string          `json:"event"`
	Data json.RawMessage `json:"data"`
}

// Client is a QMP connection. It is safe for concurrent use.
type Client struct {
	conn    io.ReadWriteCloser
	onEvent func(Event)
	reading sync.WaitGroup

	sending sync.Mutex

	mu      sync.Mutex
	seq     uint64
	pending map[uint64]chan message
	done    chan struct{}
}

// message is a greeting, response or event from QEMU.
type message struct {
	Greeting *json.RawMessage `json:"QMP"`
	ID       *uint64          `json:"id"`
	Return   json.RawMessage  `json:"return"`
	Error    *Error           `json:"error"`
	Event
}

// maxLine limits the size of one message, in bytes. QEMU's largest responses (schemas) are never
// requested.
const maxLine = 1 << 20

// New takes ownership of conn and negotiates capabilities. onEvent, which may be nil, is called for
// each event in order and must not block.
func New(ctx context.Context, conn io.ReadWriteCloser, onEvent func(Event)) (*Client, error) {
	if onEvent == nil {
		onEvent = func(Event) {}
	}
	c := &Client{conn: conn, onEvent: onEvent, pending: map[uint64]chan message{}, done: make(chan struct{})}
	greeted := make(chan struct{})
	c.reading.Go(func() { c.read(greeted) })
	err := c.negotiate(ctx, greeted)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// negotiate waits for the QMP greeting and then completes capability negotiation. QEMU serves one
// client at a time, so it sends the greeting only after the previous client has disconnected.
func (c *Client) negotiate(ctx context.Context, greeted <-chan struct{}) error {
	select {
	case <-greeted:
	case <-c.done:
		return fmt.Errorf("wait for QMP greeting: %w", ErrClosed)
	case <-ctx.Done():
		return fmt.Errorf("wait for QMP greeting: %w", ctx.Err())
	}
	return c.Execute(ctx, "qmp_capabilities", nil, nil)
}

// Close closes the connection.
func (c *Client) Close() error {
	err := c.conn.Close()
	c.reading.Wait()
	return err
}

// Done returns a channel that is closed when the connection ends.
func (c *Client) Done() <-chan struct{} { return c.done }

// Execute runs a command with optional args and decodes the response into result, unless result is
// nil. If QEMU rejects the command, the error is an *Error.
func (c *Client) Execute(ctx context.Context, command string, args, result any) error {
	return c.ExecuteWith(ctx, nil, command, args, result)
}

// ExecuteWith is like Execute but also passes f to QEMU. The caller keeps ownership of f. The
// connection must be a Unix socket.
func (c *Client) ExecuteWith(ctx context.Context, f *os.File, command string, args, result any) error {
	m, err := c.call(ctx, f, command, args)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", command, err)
	case m.Error != nil:
		return fmt.Errorf("%s: %w", command, m.Error)
	case result == nil:
		return nil
	}
	if err := json.Unmarshal(m.Return, result); err != nil {
		return fmt.Errorf("%s: decode response: %w", command, err)
	}
	return nil
}

func (c *Client) call(ctx context.Context, f *os.File, command string, args any) (message, error) {
	reply := make(chan message, 1)
	c.mu.Lock()
	c.seq++
	id := c.seq
	c.pending[id] = reply
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.pending, id)
	}()
	line, err := json.Marshal(struct {
		Execute   string `json:"execute"`
		Arguments any    `json:"arguments,omitempty"`
		ID        uint64 `json:"id"`
	}{command, args, id})
	if err != nil {
		return message{}, err
	}
	if err := c.send(append(line, '\n'), f); err != nil {
		return message{}, fmt.Errorf("%w: %w", ErrClosed, err)
	}
	select {
	case m := <-reply:
		return m, nil
	case <-c.done:
		select {
		case m := <-reply: // the response arrived just before the connection closed
			return m, nil
		default:
			return message{}, ErrClosed
		}
	case <-ctx.Done():
		return message{}, ctx.Err()
	}
}

// sendTimeout bounds the write of a command, so that a hung QEMU cannot block all callers
// indefinitely.
const sendTimeout = 10 * time.Second

// send writes a line, attaching f to its first byte if f is not nil. After an error the connection
// is unusable.
func (c *Client) send(line []byte, f *os.File) (err error) {
	c.sending.Lock()
	defer c.sending.Unlock()
	defer func() {
		if err != nil {
			_ = c.conn.Close()
		}
	}()
	if bounded, ok := c.conn.(interface{ SetWriteDeadline(time.Time) error }); ok {
		if err := bounded.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
			return err
		}
	}
	if f != nil {
		socket, ok := c.conn.(*net.UnixConn)
		if !ok {
			return errors.New("passing a file descriptor requires a Unix socket")
		}
		n, err := fdpass.Send(socket, line, int(f.Fd()))
		if err != nil {
			return err
		}
		line = line[n:]
	}
	_, err = c.conn.Write(line)
	return err
}

// read dispatches messages from QEMU until the connection ends. A malformed message closes the
// connection.
func (c *Client) read(greeted chan<- struct{}) {
	defer close(c.done)
	in := bufio.NewScanner(c.conn)
	in.Buffer(make([]byte, 0, 4096), maxLine)
	for in.Scan() {
		var m message
		if err := json.Unmarshal(in.Bytes(), &m); err != nil {
			_ = c.conn.Close()
			return
		}
		switch {
		case m.Greeting != nil && greeted != nil:
			close(greeted)
			greeted = nil
		case m.ID != nil:
			c.deliver(*m.ID, m)
		case m.Name != "":
			c.onEvent(m.Event)
		}
	}
}

func (c *Client) deliver(id uint64, m message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if reply := c.pending[id]; reply != nil {
		reply <- m
		delete(c.pending, id)
	}
}
