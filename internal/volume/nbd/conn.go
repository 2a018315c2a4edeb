package nbd

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/nonblock"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/proto"
	"github.com/argon-cluster/argon/internal/volume/readowner"
)

const (
	// maxBytes and maxRequests are what one connection has in flight.
	maxBytes    = volume.MaxRequest
	maxRequests = 512
	// readAhead is how much is read from a client at once; many small requests
	// come with one system call.
	readAhead = 64 << 10
)

// conn is one client. It has a writer, and one reader at a time: that lends itself to the device, and another one
// takes its place when a disk holds it up. When it falls behind, helpers take reads from it.
type conn struct {
	server  *Server
	id      uint64
	nc      net.Conn
	r       *bufio.Reader
	device  volume.Device
	log     *slog.Logger
	session session
	reader  worker
	done    chan struct{}  // closed when nothing is left of it
	tasks   sync.WaitGroup // of requests that are more than one to the device

	batches chan []*request // from the reader to helpers
	helpers int             // how many the readers have started

	writing sync.Mutex // guards out and what is written
	out     net.Buffers
	now     *nonblock.Conn // nc; nil if answers cannot be written at once

	mu      sync.Mutex
	room    sync.Cond  // the reader waits for it
	work    sync.Cond  // the writer waits for it
	idle    []*request // to be used again
	ready   []*request // completed, to be answered
	rest    []byte     // of an answer, to be written before others
	flying  int        // requests between take and release
	bytes   int64      // of their buffers
	nothing bool       // the reader takes no more requests
	gathers bool       // a worker will see to what is ready
}

// request is a client's request from the moment it was read until its answer
// was written.
type request struct {
	dev    volume.Request
	conn   *conn
	cmd    proto.Command
	cookie uint64
	buf    *[]byte // nil if it has no data
	// submitted is when the device got it; zero: it did not, or nobody asks.
	submitted time.Time
	err       error // the device's
	errno     proto.Errno
	head      []byte
}

// refusals are what check found, for people.
var refusals = map[proto.Errno]string{
	proto.EINVAL:    "invalid request",
	proto.ENOSPC:    "request beyond the end of the volume",
	proto.EOVERFLOW: "request is too long",
	proto.ENOTSUP:   "this would not be fast",
}

func newConn(s *Server, id uint64, nc net.Conn) *conn {
	nc = nonblock.New(nc)
	c := &conn{
		server: s, id: id, nc: nc, device: s.opts.Device,
		r:    bufio.NewReaderSize(nc, readAhead),
		log:  s.log.With("client", id),
		done: make(chan struct{}), batches: make(chan []*request),
	}
	c.room.L, c.work.L = &c.mu, &c.mu
	c.now, _ = nc.(*nonblock.Conn)
	return c
}

// stop makes the reader stop at once and the writer within answerTime.
func (c *conn) stop() {
	now := time.Now()
	_ = c.nc.SetReadDeadline(now)
	_ = c.nc.SetWriteDeadline(now.Add(answerTime))
}

// serve returns when the connection is over and none of its requests is in
// flight any more.
func (c *conn) serve() {
	defer close(c.done)
	err := c.handshake()
	if err == nil {
		err = c.transmit()
	}
	_ = c.nc.Close()
	c.log.Debug("NBD client is gone", "err", err)
}

// transmit is the transmission phase. It tells why the reader ended.
func (c *conn) transmit() error {
	var wg sync.WaitGroup
	wg.Go(c.write)
	ended := make(chan error, 1)
	// Nobody waits for a worker: its disk may hang for ever. The writer waits for all their requests.
	read := func() {
		if err := c.read(); !errors.Is(err, errRelieved) {
			ended <- err
		}
	}
	c.reader = worker{conn: c, turn: readowner.New(func() { go read() })}
	defer c.reader.turn.Stop()
	go read()
	err := <-ended
	close(c.batches)
	c.finish()
	wg.Wait()
	c.tasks.Wait()
	return err
}

func (c *conn) handshake() error {
	if err := c.setDeadline(time.Now().Add(handshakeTime)); err != nil {
		return err
	}
	h := negotiator{r: c.r, w: c.nc, export: c.server.opts.Export, device: c.device, stopping: c.server.isStopping}
	var err error
	if c.session, err = h.run(); err != nil {
		return err
	}
	if !c.server.settle(c) {
		return errStopping
	}
	return c.setDeadline(time.Time{})
}

// setDeadline never undoes the deadlines that stop sets.
func (c *conn) setDeadline(t time.Time) error {
	if err := c.nc.SetDeadline(t); err != nil {
		return err
	}
	if c.server.isStopping() {
		return errStopping
	}
	return nil
}

var (
	errDisconnect = errors.New("the client disconnected")
	errStopping   = errors.New("the server stops")
	errRelieved   = errors.New("another one reads")
	errHangUp     = errors.New("the device was closed")
)

// read takes requests until the client or the server ends that.
func (c *conn) read() error {
	for kept := c.reader.finish(); kept; { // what the reader before has left
		b, err := c.r.Peek(proto.RequestSize)
		if err != nil {
			return fmt.Errorf("read request: %w", err)
		}
		h, ok := proto.ParseRequest(b)
		if !ok {
			return fmt.Errorf("request begins with %x", b[:4])
		}
		if h.Command == proto.CmdDisc {
			return errDisconnect
		}
		if c.server.isStopping() {
			return errStopping
		}
		_, _ = c.r.Discard(proto.RequestSize)
		if batched(h) {
			if _, follows := c.nextBatched(); follows {
				kept = c.serveBatch(h)
				continue
			}
		}
		r, err := c.accept(h)
		if err != nil {
			return err
		}
		// A reader that carries out writes one by one keeps few in flight, however many wait.
		kept = r == nil || c.reader.submit(r, batched(h) || c.r.Buffered() == 0)
	}
	return errRelieved
}

// accept reads the rest of a request, and returns it if it is to be submitted. Any other is seen to. After an error
// no more can be read.
func (c *conn) accept(h proto.Request) (*request, error) {
	errno := c.session.check(h, c.device.Size())
	size := 0
	if errno == 0 {
		size = bufferNeeded(h)
	}
	r := c.take(size)
	r.cmd, r.cookie, r.errno, r.submitted = h.Command, h.Cookie, errno, time.Time{}
	if h.Command == proto.CmdWrite {
		if err := c.payload(r, h); err != nil {
			c.release(r)
			return nil, err
		}
	}
	r.dev.Op, r.dev.Off, r.dev.Len = deviceOp(h.Command), int64(h.Off), int64(h.Len)
	r.dev.FUA = h.Flags&proto.CmdFlagFUA != 0 && r.dev.Op.Changes()
	switch {
	case errno != 0:
		r.complete(nil)
	case h.Command == proto.CmdBlockStatus:
		r.complete(c.status(r, h))
	case h.Len == 0 && h.Command != proto.CmdFlush:
		r.complete(nil) // not forbidden, only without effect
	case h.Flags&proto.CmdFlagNoHole != 0:
		c.tasks.Go(func() { r.complete(c.provision(r)) })
	default:
		if h.Command == proto.CmdRead {
			r.dev.Data = (*r.buf)[:h.Len]
		}
		if h.Command == proto.CmdWrite && c.server.opts.Wrote != nil {
			c.server.opts.Wrote(uint64(h.Len))
		}
		if c.server.opts.Took != nil {
			r.submitted = time.Now()
		}
		return r, nil
	}
	return nil, nil
}

// bufferNeeded is the memory for a request's payload or its answer's.
func bufferNeeded(h proto.Request) int {
	switch {
	case h.Command == proto.CmdRead || h.Command == proto.CmdWrite:
		return int(h.Len)
	case h.Command == proto.CmdBlockStatus:
		return 4 + 8*maxExtents
	case h.Flags&proto.CmdFlagNoHole != 0:
		return int(min(h.Len, provisionPiece))
	}
	return 0
}

// payload reads the data of a write, or skips it if the write is refused.
func (c *conn) payload(r *request, h proto.Request) error {
	if r.errno != 0 {
		if _, err := io.CopyN(io.Discard, c.r, int64(h.Len)); err != nil {
			return fmt.Errorf("skip data of a refused write: %w", err)
		}
		return nil
	}
	if h.Len == 0 {
		return nil
	}
	r.dev.Data = (*r.buf)[:h.Len]
	if _, err := io.ReadFull(c.r, r.dev.Data); err != nil {
		return fmt.Errorf("read data of a write: %w", err)
	}
	return nil
}

// take waits until there is room for one more request, with a buffer of size
// bytes unless that is 0.
func (c *conn) take(size int) *request {
	var bytes int64
	if size > 0 {
		bytes = bufferSize(size)
	}
	c.mu.Lock()
	for c.flying == maxRequests || c.bytes+bytes > maxBytes {
		c.gathers = false // only answers make room
		c.work.Signal()
		c.room.Wait()
	}
	c.flying++
	c.bytes += bytes
	var r *request
	if n := len(c.idle); n > 0 {
		r = c.idle[n-1]
		c.idle = c.idle[:n-1]
	}
	c.mu.Unlock()
	if r == nil {
		r = &request{conn: c}
		r.dev.Done = r.complete
	}
	if size > 0 {
		r.buf = c.server.buffers.get(size)
	}
	return r
}

// release ends requests whose answers were written or can't be.
func (c *conn) release(rs ...*request) {
	var bytes int64
	for _, r := range rs {
		if r.buf != nil {
			bytes += int64(len(*r.buf))
			if !r.dev.Kept {
				c.server.buffers.put(r.buf)
			}
			r.buf = nil
		}
		r.dev.Data, r.dev.Kept, r.err = nil, false, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flying -= len(rs)
	c.bytes -= bytes
	c.idle = append(c.idle, rs...)
	c.room.Signal()
	if c.nothing && c.flying == 0 {
		c.work.Signal() // the writer may go
	}
}
