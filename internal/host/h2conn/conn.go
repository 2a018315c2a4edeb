package h2conn

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http2"
)

// turnTimeout is how long a new request waits for the previous one to reach the handler.
const turnTimeout = 10 * time.Second

var (
	errStalled = errors.New("the previous request has neither reached the handler nor ended")
	errUsedID  = errors.New("a request has a stream ID that has been used")
)

// stream holds the functions that wait for the end of a stream.
type stream struct {
	mu    sync.Mutex
	ended bool
	after []func()
}

func (s *stream) postpone(f func()) (postponed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.ended {
		s.after = append(s.after, f)
	}
	return !s.ended
}

func (s *stream) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	for _, f := range s.after {
		f()
	}
}

// gatedConn passes on a new request only when the previous one has reached the handler or has ended. The handler that starts
// therefore always belongs to the latest stream.
type gatedConn struct {
	net.Conn
	// http1 is set once the client's first bytes have differed from the preface.
	http1 atomic.Bool
	// preface, in and latest belong to the reading goroutine, and out to the writing goroutine.
	preface string
	in, out Scanner
	// latest is the highest stream ID in any frame. RFC 9113 lets a PRIORITY frame precede its stream, but no common client does
	// that. The server could reset such a stream before it is open, and the reset would be taken for its end.
	latest uint32
	// turn holds an element while waiting is set.
	turn chan struct{}

	mu sync.Mutex
	// waiting is the ID of the stream that has not reached the handler, or 0. The map holds the open streams that have.
	waiting uint32
	streams map[uint32]*stream
	// leaving is set after GOAWAY, when the server discards new requests.
	leaving bool
}

func newGatedConn(conn net.Conn) *gatedConn {
	return &gatedConn{
		Conn: conn, preface: http2.ClientPreface, in: NewClientScanner(), turn: make(chan struct{}, 1), streams: map[uint32]*stream{},
	}
}

func (c *gatedConn) Read(p []byte) (int, error) {
	if c.http1.Load() {
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p[:min(len(p), c.in.Next())])
	if c.preface != "" {
		var matches bool
		c.preface, matches = strings.CutPrefix(c.preface, string(p[:n]))
		c.http1.Store(!matches)
	}
	if !c.in.Advance(p[:n]) {
		return n, err
	}
	id := c.in.Stream()
	isNew := id > c.latest
	c.latest = max(c.latest, id)
	switch c.in.Kind() {
	case http2.FrameRSTStream:
		c.end(id)
	case http2.FrameHeaders:
		if err := c.admit(id, isNew); err != nil {
			return 0, err
		}
	}
	return n, err
}

func (c *gatedConn) Write(p []byte) (int, error) {
	if c.http1.Load() {
		return c.Conn.Write(p)
	}
	c.out.Scan(p, func() {
		switch c.out.Kind() {
		case http2.FrameData, http2.FrameHeaders:
			if c.out.Flags().Has(http2.FlagDataEndStream) { // Both types use the same bit.
				c.end(c.out.Stream())
			}
		case http2.FrameRSTStream:
			c.end(c.out.Stream())
		case http2.FrameGoAway:
			c.leave()
		}
	})
	return c.Conn.Write(p)
}

// admit waits until a HEADERS frame may pass. It either opens a stream, or carries the trailers of an open one.
func (c *gatedConn) admit(id uint32, isNew bool) error {
	timeout := time.NewTimer(turnTimeout)
	defer timeout.Stop()
	select {
	case c.turn <- struct{}{}:
	case <-timeout.C:
		return errStalled
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if isNew && !c.leaving {
		c.waiting = id
		return nil
	}
	if <-c.turn; c.streams[id] == nil && !c.leaving {
		return errUsedID
	}
	return nil
}

// endTurn must be called with mu held.
func (c *gatedConn) endTurn() {
	if c.waiting != 0 {
		c.waiting = 0
		<-c.turn
	}
}

// claim returns the stream of a handler that starts, or nil if that stream has ended.
func (c *gatedConn) claim(request context.Context) *stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting == 0 || request.Err() != nil {
		return nil
	}
	s := &stream{}
	c.streams[c.waiting] = s
	c.endTurn()
	return s
}

func (c *gatedConn) end(id uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if id == c.waiting {
		c.endTurn()
	}
	if s := c.streams[id]; s != nil {
		delete(c.streams, id)
		s.end()
	}
}

func (c *gatedConn) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leaving = true
	c.endTurn()
}

func (c *gatedConn) Close() error {
	err := c.Conn.Close()
	c.leave() // No handler claims a stream from now on.
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, s := range c.streams {
		delete(c.streams, id)
		s.end()
	}
	return err
}
