// Package qga is a client for the QEMU guest agent protocol (QEMU's docs/interop/qemu-ga-ref).
//
// It implements synchronization, commands and responses. The meaning of individual commands belongs
// in package qemu. The peer runs inside the guest and is untrusted: it may send arbitrary data,
// never stop sending, or never respond.
package qga

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"time"
)

const (
	// maxResponse limits the size of one response, in bytes. A guest with hundreds of interfaces
	// sends tens of kilobytes.
	maxResponse = 256 << 10
	// maxSkipBytes limits the data skipped during synchronization, such as responses to earlier
	// clients.
	maxSkipBytes = 1 << 20
	// delimiter precedes the response to guest-sync-delimited. It cannot occur in JSON.
	delimiter = 0xff
)

// ErrProtocol indicates that the guest agent sent an invalid response.
var ErrProtocol = errors.New("invalid response from guest agent")

// Error is an error response from the agent.
type Error struct {
	Class string `json:"class"`
	Desc  string `json:"desc"`
}

// Error returns the error description, which is truncated because the guest controls its content.
func (e *Error) Error() string { return fmt.Sprintf("%.256s", e.Desc) }

// Client is a connection to a guest agent. It runs one command at a time.
type Client struct {
	conn net.Conn
	in   *bufio.Reader
}

// New takes ownership of conn and synchronizes with the agent. It blocks until the agent responds
// or ctx is done.
func New(ctx context.Context, conn net.Conn) (*Client, error) {
	c := &Client{conn: conn, in: bufio.NewReader(conn)}
	err := c.withContext(ctx, func() error { return c.sync(rand.Int64N(1 << 53)) })
	if err != nil {
		return nil, errors.Join(fmt.Errorf("wait for guest agent: %w", err), conn.Close())
	}
	return c, nil
}

// Close closes the connection.
func (c *Client) Close() error { return c.conn.Close() }

// Execute runs a command with optional args and decodes the response into result, unless result is
// nil. If the agent rejects the command, the error is an *Error. After any other error the
// connection is unusable.
func (c *Client) Execute(ctx context.Context, command string, args, result any) error {
	err := c.withContext(ctx, func() error {
		if err := c.send(command, args); err != nil {
			return err
		}
		line, err := c.readLine()
		if err != nil {
			return err
		}
		return parse(line, result)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	return nil
}

// withContext calls do and interrupts its I/O when ctx is done.
func (c *Client) withContext(ctx context.Context, do func() error) error {
	stop := context.AfterFunc(ctx, func() { _ = c.conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := do(); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return err
	}
	return nil
}

// sync resynchronizes with the guest agent, skipping stale responses. It first sends the delimiter
// byte, which makes the agent discard any partially read command.
func (c *Client) sync(id int64) error {
	if _, err := c.conn.Write([]byte{delimiter}); err != nil {
		return err
	}
	if err := c.send("guest-sync-delimited", map[string]int64{"id": id}); err != nil {
		return err
	}
	for skipped := 0; skipped < maxSkipBytes; {
		b, err := c.in.ReadByte()
		if err != nil {
			return err
		}
		if skipped++; b != delimiter {
			continue
		}
		line, err := c.readLine()
		if err != nil {
			return err
		}
		skipped += len(line)
		var got int64
		if parse(line, &got) == nil && got == id {
			return nil
		}
	}
	return ErrProtocol
}

func (c *Client) send(command string, args any) error {
	line, err := json.Marshal(struct {
		Execute   string `json:"execute"`
		Arguments any    `json:"arguments,omitempty"`
	}{command, args})
	if err != nil {
		return err
	}
	_, err = c.conn.Write(append(line, '\n'))
	return err
}

// readLine reads one response and strips its leading delimiters.
func (c *Client) readLine() ([]byte, error) {
	var line []byte
	for {
		part, err := c.in.ReadSlice('\n')
		line = append(line, part...)
		switch {
		case len(line) > maxResponse:
			return nil, ErrProtocol
		case err == nil:
			return bytes.TrimLeft(line, "\xff"), nil
		case errors.Is(err, io.EOF):
			return nil, io.ErrUnexpectedEOF
		case !errors.Is(err, bufio.ErrBufferFull):
			return nil, err
		}
	}
}

// parse decodes a response into result.
func parse(line []byte, result any) error {
	var m struct {
		Return json.RawMessage `json:"return"`
		Error  *Error          `json:"error"`
	}
	switch err := json.Unmarshal(line, &m); {
	case err != nil || m.Error == nil && m.Return == nil:
		return ErrProtocol
	case m.Error != nil:
		return m.Error
	case result == nil:
		return nil
	}
	if err := json.Unmarshal(m.Return, result); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}
