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
	// maxBytes and maxRequests limit the in-flight requests of one connection.
	maxBytes    = volume.MaxRequest
	maxRequests = 512
	// readAhead is the size of the read buffer, which lets one system call fetch many small
	// requests.
	readAhead = 64 << 10
)

// conn is one client connection. It has one writer goroutine and, at any time, one reader
// goroutine. The device may do I/O on the reader's goroutine; if a disk blocks that goroutine, a
// new reader takes over. When the reader falls behind, helper goroutines execute some of its read
// requests.
type conn struct {
	server  *Server
	id      uint64
	nc      net.Conn
	r       *bufio.Reader
	device  volume.Device
	log     *slog.Logger
	session session
	reader  worker
	done    chan struct{}  // closed when the connection has fully ended
	tasks   sync.WaitGroup // requests that need several device requests

	batches chan []*request // from the reader to helpers
	helpers int             // number of helpers started

	writing sync.Mutex // guards out and writes to nc
	out     net.Buffers
	direct  *nonblock.Conn // nc, or nil if it does not support direct replies

	mu         sync.Mutex
	space      sync.Cond  // the reader waits here for capacity
	work       sync.Cond  // the writer waits here for work
	idle       []*request // free list
	ready      []*request // completed and awaiting a reply
	rest       []byte     // remainder of a partly written reply, sent first
	inFlight   int        // requests between take and release
	bytes      int64      // total size of their buffers
	readerDone bool       // the reader accepts no more requests
	gathering  bool       // a worker will send the ready replies
}

// request holds the state of a client's request, from the time that the server reads it until the
// reply is written.
type request struct {
	dev    volume.Request
	conn   *conn
	cmd    proto.Command
	cookie uint64
	buf    *[]byte // nil if it has no data
	// submitted is when the request was passed to the device. It is zero if the request was not
	// submitted or latency is not measured.
	submitted time.Time
	err       error // error from the device
	errno     proto.Errno
	head      []byte
}

// errnoMessages are the human-readable messages for the errors that check returns.
var errnoMessages = map[proto.Errno]string{
	proto.EINVAL:    "invalid request",
	proto.ENOSPC:    "request beyond the end of the volume",
	proto.EOVERFLOW: "request is too long",
	proto.ENOTSUP:   "fast zeroing is not possible",
}

func newConn(s *Server, id uint64, nc net.Conn) *conn {
	nc = nonblock.New(nc)
	c := &conn{
		server: s, id: id, nc: nc, device: s.opts.Device,
		r:    bufio.NewReaderSize(nc, readAhead),
		log:  s.log.With("client", id),
		done: make(chan struct{}), batches: make(chan []*request),
	}
	c.space.L, c.work.L = &c.mu, &c.mu
	c.direct, _ = nc.(*nonblock.Conn)
	return c
}

// stop stops the reader immediately and the writer within replyDrainTimeout.
func (c *conn) stop() {
	now := time.Now()
	_ = c.nc.SetReadDeadline(now)
	_ = c.nc.SetWriteDeadline(now.Add(replyDrainTimeout))
}

// serve returns once the connection has ended and none of its requests is in flight.
func (c *conn) serve() {
	defer close(c.done)
	err := c.handshake()
	if err == nil {
		err = c.transmit()
	}
	_ = c.nc.Close()
	c.log.Debug("NBD client disconnected", "err", err)
}

// transmit runs the transmission phase and returns the reason why the reader stopped.
func (c *conn) transmit() error {
	var wg sync.WaitGroup
	wg.Go(c.write)
	ended := make(chan error, 1)
	// Do not wait for the worker goroutines, because a disk may block one forever. Instead, the
	// writer waits until all their requests have completed.
	read := func() {
		if err := c.read(); !errors.Is(err, errReaderReplaced) {
			ended <- err
		}
	}
	c.reader = worker{conn: c, owner: readowner.New(func() { go read() })}
	defer c.reader.owner.Stop()
	go read()
	err := <-ended
	close(c.batches)
	c.finish()
	wg.Wait()
	c.tasks.Wait()
	return err
}

func (c *conn) handshake() error {
	if err := c.setDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return err
	}
	h := negotiator{r: c.r, w: c.nc, export: c.server.opts.Export, device: c.device, stopping: c.server.isStopping}
	var err error
	if c.session, err = h.run(); err != nil {
		return err
	}
	if !c.server.awaitStaleConns(c) {
		return errStopping
	}
	return c.setDeadline(time.Time{})
}

// setDeadline sets the connection's deadline. It fails if the server is stopping, so that it never
// cancels the deadlines set by stop.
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
	errDisconnect     = errors.New("client disconnected")
	errStopping       = errors.New("server is shutting down")
	errReaderReplaced = errors.New("another goroutine took over reading from the NBD connection")
	errHangUp         = errors.New("device closed")
)

// read processes requests until the client or the server ends the connection.
func (c *conn) read() error {
	for kept := c.reader.finish(); kept; { // First finish the previous reader's batch.
		b, err := c.r.Peek(proto.RequestSize)
		if err != nil {
			return fmt.Errorf("read request: %w", err)
		}
		h, ok := proto.ParseRequest(b)
		if !ok {
			return fmt.Errorf("invalid request magic %x", b[:4])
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
		// Do not run a write on this goroutine while more requests are buffered. Executing writes
		// one at a time would keep few of them in flight.
		kept = r == nil || c.reader.submit(r, batched(h) || c.r.Buffered() == 0)
	}
	return errReaderReplaced
}

// accept reads the rest of a request. It returns the request if the caller must submit it to the
// device, and otherwise handles it and returns nil. After an error, no more requests can be read.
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
		r.complete(nil) // A zero-length request is a valid no-op.
	case h.Flags&proto.CmdFlagNoHole != 0:
		c.tasks.Go(func() { r.complete(c.provision(r)) })
	default:
		if h.Command == proto.CmdRead {
			r.dev.Data = (*r.buf)[:h.Len]
		}
		if h.Command == proto.CmdRead && c.server.opts.ObserveRead != nil {
			c.server.opts.ObserveRead(uint64(h.Len))
		}
		if h.Command == proto.CmdWrite && c.server.opts.ObserveWrite != nil {
			c.server.opts.ObserveWrite(uint64(h.Len))
		}
		if c.server.opts.ObserveLatency != nil {
			r.submitted = time.Now()
		}
		return r, nil
	}
	return nil, nil
}

// bufferNeeded returns the buffer size for the payload of a request or of its reply.
func bufferNeeded(h proto.Request) int {
	switch {
	case h.Command == proto.CmdRead || h.Command == proto.CmdWrite:
		return int(h.Len)
	case h.Command == proto.CmdBlockStatus:
		return 4 + 8*maxExtents
	case h.Flags&proto.CmdFlagNoHole != 0:
		return int(min(h.Len, provisionChunkSize))
	}
	return 0
}

// payload reads the data of a write, or skips it if the write is rejected.
func (c *conn) payload(r *request, h proto.Request) error {
	if r.errno != 0 {
		if _, err := io.CopyN(io.Discard, c.r, int64(h.Len)); err != nil {
			return fmt.Errorf("skip payload of rejected write: %w", err)
		}
		return nil
	}
	if h.Len == 0 {
		return nil
	}
	r.dev.Data = (*r.buf)[:h.Len]
	if _, err := io.ReadFull(c.r, r.dev.Data); err != nil {
		return fmt.Errorf("read write payload: %w", err)
	}
	return nil
}

// take waits until the connection's in-flight limits allow another request. It returns a request
// with a buffer of the given size in bytes, or without a buffer if size is 0.
func (c *conn) take(size int) *request {
	var bytes int64
	if size > 0 {
		bytes = bufferSize(size)
	}
	c.mu.Lock()
	for c.inFlight == maxRequests || c.bytes+bytes > maxBytes {
		c.gathering = false // Only sending replies frees capacity.
		c.work.Signal()
		c.space.Wait()
	}
	c.inFlight++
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

// release recycles requests whose replies have been written, or whose replies can no longer be
// sent.
func (c *conn) release(rs ...*request) {
	var bytes int64
	for _, r := range rs {
		if r.buf != nil {
			bytes += int64(len(*r.buf))
			if !r.dev.Retained {
				c.server.buffers.put(r.buf)
			}
			r.buf = nil
		}
		r.dev.Data, r.dev.Retained, r.err = nil, false, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight -= len(rs)
	c.bytes -= bytes
	c.idle = append(c.idle, rs...)
	c.space.Signal()
	if c.readerDone && c.inFlight == 0 {
		c.work.Signal() // The writer can exit.
	}
}
