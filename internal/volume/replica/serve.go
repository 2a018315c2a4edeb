package replica

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/cork"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/readowner"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	// The window constant limits the unanswered requests on one connection. At this limit, the
	// replica stops reading from the connection. A primary never has this many requests in flight,
	// so the replica still reads the primary's pings when the disk is slow.
	window = 1024
	// helloTimeout bounds the time that a new connection has to send its greeting.
	helloTimeout = 10 * time.Second
	// promiseWait is how long a Hello waits for a promise to expire before it is refused. It is
	// shorter than a primary's dial timeout, so that an abandoned Hello does not seal the replica
	// later and end the session of the next attempt.
	promiseWait = time.Second
	// writeTimeout limits how long a primary may leave responses unread. The connection is closed
	// after at least writeTimeout and at most twice that. An idle connection never times out; TCP
	// keepalive detects a dead peer.
	writeTimeout = 15 * time.Second
)

// Serve serves one connection from a primary, which starts or joins a session, until the connection
// ends or ctx is done. It closes the connection. It returns an error if the peer sends a malformed
// request or is rejected by authorize.
func Serve(ctx context.Context, nc net.Conn, store Manager, authorize Authorizer) error {
	defer nc.Close()
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
	defer stop()
	var watching sync.WaitGroup
	defer watching.Wait()
	over := make(chan struct{})
	defer close(over)
	c := &serverConn{
		nc: nc, corked: cork.Of(nc), in: bufio.NewReaderSize(nc, 64<<10), out: bufio.NewWriterSize(nc, 64<<10),
		slots: make(chan struct{}, window), hangUp: hangUp,
	}
	var suspended <-chan struct{}
	c.found = func(r *Replica) {
		suspended = r.store.suspension()
		watching.Go(func() {
			select {
			case <-suspended:
				_ = nc.Close()
			case <-over:
			}
		})
	}
	if err := c.hello(ctx, store, authorize); err != nil || c.session == nil {
		return err
	}
	if c.budget != nil {
		c.reserve = func(h wire.Header) (func(), error) { return c.budget.reserve(ctx, h, c.flush) }
	}
	c.readOwner = readowner.New(c.revokeReadOwnership)
	defer c.readOwner.Stop()
	c.depth, c.started = volume.QueueDepth(), 1
	c.workers.Go(c.work)
	c.workers.Wait()
	// A session that was not closed cleanly stays unused until the next session replaces it.
	if chans.IsClosed(suspended) || errors.Is(c.err, io.EOF) || errors.Is(c.err, cork.ErrTruncated) ||
		ctx.Err() != nil || errors.Is(c.err, net.ErrClosed) {
		return nil
	}
	return c.err
}

// serverConn is the replica's side of a connection. Only one worker goroutine at a time, the read
// owner, reads from the connection. The read owner executes a request directly if the request is
// unlikely to wait for the disk. For any other request, it first lets the next worker take over
// reading, and then executes the request. A request thus goes from the network to the disk and back
// without waiting for another goroutine (Schmidt et al. 2000, Leader/Followers).
type serverConn struct {
	nc          net.Conn
	hangUp      func() // ends the waits for memory and turns, so that buffered requests are dropped
	session     *Session
	slots       chan struct{} // one per unanswered request
	readOwner   *readowner.Watchdog
	found       func(*Replica)          // called with the replica that the primary requested
	checkAccess func(wire.Header) error // see Access.Check
	budget      *Budget                 // see Access
	// reserve is nil without a budget. It pauses the reading of the connection, and fails once that has ended.
	reserve func(wire.Header) (release func(), _ error)

	reading sync.Mutex // held by the read owner; guards in and err
	in      *bufio.Reader
	err     error // error that stopped reading
	head    [wire.HeaderSize]byte

	// The depth field is the maximum number of workers that execute requests at the same time.
	// Concurrency reduces the total wait for the disk in two ways. The requests are in the disk's
	// queue together, and a single sync can persist the metadata of several writes.
	depth   int
	workers sync.WaitGroup

	mu      sync.Mutex
	started int    // number of workers started: one more than the peak of the busy field
	busy    int    // workers that are executing a request
	backlog []*job // requests queued because depth workers were busy

	writing sync.Mutex // guards out, broken and writeBy
	out     *bufio.Writer
	outHead [wire.HeaderSize]byte
	corked  *cork.Conn
	broken  bool
	writeBy time.Time    // the write deadline
	queued  atomic.Int32 // workers waiting to write
}

// job holds a request and then its response.
type job struct {
	head wire.Header
	m    wire.Message // decoded request
	data []byte       // write payload, read data, or response text
	pool *sync.Pool
	buf  *[]byte // pooled buffer that backs data
	done bool
	// reservation is set while the request holds a part of the peer's budget, and releases that part.
	reservation func()
}

// These pools hold payload buffers. Most payloads are small.
var (
	smallPayloads = sync.Pool{New: func() any { b := make([]byte, maxInlineBytes); return &b }}
	largePayloads = sync.Pool{New: func() any { b := make([]byte, largePayload); return &b }}
)

// alloc sets j.data to a buffer of n bytes. Oversized buffers are not pooled.
func (j *job) alloc(n int) {
	j.pool = &smallPayloads
	if n > maxInlineBytes {
		j.pool = &largePayloads
	}
	j.buf = j.pool.Get().(*[]byte)
	if len(*j.buf) < n {
		b := make([]byte, n)
		j.pool, j.buf = nil, &b
	}
	j.data = (*j.buf)[:n]
}

func (j *job) release() {
	if j.pool != nil {
		j.pool.Put(j.buf)
	}
	j.pool, j.buf, j.data = nil, nil, nil
}

// hello seals the replica for the peer. It sets c.session only if the peer may read and write.
func (c *serverConn) hello(ctx context.Context, store Manager, authorize Authorizer) error {
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()
	if err := c.nc.SetReadDeadline(time.Now().Add(helloTimeout)); err != nil {
		return err
	}
	var buf [wire.HeaderSize]byte
	h, err := wire.ReadHeader(c.in, buf[:])
	if err != nil {
		return fmt.Errorf("replica connection from %s: %w", c.nc.RemoteAddr(), err)
	}
	if h.Verb != wire.Hello {
		return fmt.Errorf("replica connection from %s begins with request type %d instead of hello: %w",
			c.nc.RemoteAddr(), h.Verb, wire.ErrFrame)
	}
	payload := make([]byte, h.Payload)
	if _, err := io.ReadFull(c.in, payload); err != nil {
		return err
	}
	g, err := wire.ParseGreeting(payload)
	if err != nil {
		return err
	}
	answer := &job{head: wire.Header{Verb: wire.Hello, ID: h.ID}}
	var info wire.Info
	access, err := authorize(ctx, g)
	if err == nil {
		info, err = c.seal(ctx, store, g, h.Base, access)
	}
	answer.setError(err)
	if err == nil {
		answer.data, answer.head.Generation = info.Marshal(), uint64(info.Promised)
	}
	if c.session != nil {
		answer.head.Base = c.session.number
	}
	if werr := errors.Join(c.nc.SetReadDeadline(time.Time{}), c.put(answer), c.send()); werr != nil {
		return werr
	}
	return err
}

// find returns the replica that a greeting names.
func find(store Manager, g wire.Greeting) (*Replica, error) {
	r, err := store.Get(g.VolumeID, g.ReplicaID)
	if err != nil {
		return nil, err
	}
	if g.ClusterID != r.opts.ClusterID {
		return nil, fmt.Errorf("reject connection from a primary in cluster %s: %w", g.ClusterID, ErrForeign)
	}
	return r, nil
}

func (c *serverConn) seal(ctx context.Context, store Manager, g wire.Greeting, join uint64, access Access) (info wire.Info, err error) {
	r, err := find(store, g)
	if err != nil {
		return info, err
	}
	// Also accept epochs up to the one in which the replica was last sealed. That epoch can be
	// higher than the catalog's if the catalog was restored from a backup.
	if limit := max(access.Epoch, r.Info().SealedEpoch); g.Epoch > limit {
		return info, fmt.Errorf("epoch %d is above the volume's epoch %d: %w", g.Epoch, limit, ErrDenied)
	}
	c.found(r)
	var session *Session
	if join != 0 {
		session, err = r.join(join)
		info = r.Info().Info
	} else {
		ctx, cancel := context.WithTimeout(ctx, promiseWait)
		defer cancel()
		session, info, err = r.AwaitSeal(ctx, g.Epoch, access.ServerID)
	}
	if access.ReadWrite {
		c.session, c.checkAccess, c.budget = session, access.Check, access.Budget
	}
	return info, err
}

// setError stores err, if not nil, in the response.
func (j *job) setError(err error) {
	if err == nil {
		return
	}
	var sealed *wire.SealedError
	switch j.head.Status = wire.StatusOf(err); {
	case errors.As(err, &sealed):
		j.head.Generation = sealed.Epoch
	case j.head.Status != wire.Broken:
	case errors.Is(err, ErrNotFound):
		j.head.Status = wire.NotFound
	case errors.Is(err, volume.ErrRange), errors.Is(err, volume.ErrTooManySnapshots),
		errors.Is(err, ErrForeign), errors.Is(err, ErrInUse), errors.Is(err, ErrDenied), errors.As(err, new(*PromisedError)):
		j.head.Status = wire.Refused
	}
	j.release()
	j.data = []byte(err.Error())
}

// work runs one worker until the connection ends.
func (c *serverConn) work() {
	for {
		j, mine := c.read()
		if j == nil {
			return
		}
		for ; mine; j, mine = c.finish() {
			c.execute(j)
			c.respond(j, false)
			<-c.slots
		}
	}
}

// claim reports whether the worker should execute the request that it has read. If all other
// workers are busy, the request is queued and the worker keeps reading, so that pings are still
// answered.
func (c *serverConn) claim(j *job) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.busy == c.depth {
		c.backlog = append(c.backlog, j)
		return false
	}
	c.occupy()
	return true
}

// occupy counts a worker as busy and ensures that another worker is available to read. The caller
// must hold mu.
func (c *serverConn) occupy() {
	if c.busy++; c.busy >= c.started {
		c.started++
		c.workers.Go(c.work)
	}
}

// finish completes a request and returns the next queued request, if any.
func (c *serverConn) finish() (*job, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.backlog) == 0 {
		c.busy--
		return nil, false
	}
	j := c.backlog[0]
	c.backlog = c.backlog[1:]
	return j, true
}

// The read method makes this worker the connection's only reader. It serves requests until it reads
// a request that may have to wait for the disk, and returns that request. The second result reports
// whether this worker should execute the request. The returned request is nil when the connection
// has ended.
func (c *serverConn) read() (j *job, mine bool) {
	c.reading.Lock()
	j = &job{}
	held := false // whether responses are buffered for a batched send
	for c.err == nil {
		if err := c.next(j); err != nil {
			c.err = fmt.Errorf("replica connection from %s: %w", c.nc.RemoteAddr(), err)
			break
		}
		if kept := c.tryInline(j); !kept {
			c.slots <- struct{}{}
			return j, true
		}
		if !j.done {
			if held {
				c.flush()
			}
			c.slots <- struct{}{}
			mine = c.claim(j)
			c.reading.Unlock()
			return j, mine
		}
		held = c.in.Buffered() > 0 || c.corked.Buffered() > 0
		c.respond(j, held)
	}
	c.reading.Unlock()
	return nil, false
}

// tryInline executes a request on the worker that reads the connection, if the request is unlikely
// to wait for the disk. The result reports whether the worker is still the connection's reader. If
// the request does block, another worker can take over reading, and the blocked worker then counts
// as busy.
func (c *serverConn) tryInline(j *job) (kept bool) {
	h := j.head
	if h.Verb == wire.Ping {
		// A ping checks that the process is alive, not the disk, so answer it inline.
		j.done = true
		return true
	}
	if h.FUA || h.Verb != wire.Write && (h.Verb != wire.Read || h.Snapshot != 0) || h.Len > maxInlineBytes || !c.canExecuteInline() {
		return true
	}
	mark := c.readOwner.Begin()
	var err error
	if h.Verb == wire.Write {
		j.done, err = c.session.TryWriteAt(j.data, h.Off, h.Generation)
	} else {
		j.alloc(int(h.Len))
		j.done, err = c.session.TryReadAt(j.data, h.Off)
	}
	kept = c.readOwner.End(mark)
	if j.done && h.Verb == wire.Write || !j.done && h.Verb == wire.Read {
		j.release()
	}
	j.setError(err)
	return kept
}

// canExecuteInline reports whether the reading worker may execute a request inline. Another worker
// must be available to read in case the disk blocks.
func (c *serverConn) canExecuteInline() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.busy < c.depth && !c.readOwner.Stuck()
}

// revokeReadOwnership passes read ownership from a worker that is blocked on the disk to another
// worker.
func (c *serverConn) revokeReadOwnership() {
	c.mu.Lock()
	c.occupy()
	c.mu.Unlock()
	c.reading.Unlock()
	c.flush()
}

// The deadline function returns a new write deadline and reports whether the old deadline is due
// for renewal. Callers set the new deadline only when it is due, because setting a deadline costs
// more than reading the clock.
func deadline(old time.Time) (by time.Time, due bool) {
	now := time.Now()
	return now.Add(2 * writeTimeout), old.Sub(now) < writeTimeout
}

// next reads one request.
func (c *serverConn) next(j *job) error {
	var err error
	if j.head, err = wire.ReadHeader(c.in, c.head[:]); err != nil {
		return err
	}
	if err := validateRequest(j.head); err != nil {
		return err
	}
	j.done = false
	if c.reserve != nil {
		if j.reservation, err = c.reserve(j.head); err != nil {
			return err
		}
	}
	if n := j.head.Payload; n > 0 {
		j.alloc(int(n))
		if _, err = io.ReadFull(c.in, j.data); err != nil {
			j.unreserve()
		}
	}
	return err
}

// validateRequest rejects headers that no primary would send.
func validateRequest(h wire.Header) error {
	payload := int64(0)
	if h.Verb.Carries() {
		payload = h.Len
	}
	if h.Verb == wire.Hello || h.Status != wire.OK || int64(h.Payload) != payload || bufferBytes(h) > volume.MaxRequest {
		return fmt.Errorf("replica request of type %d for %d bytes has a payload of %d bytes: %w", h.Verb, h.Len, h.Payload, wire.ErrFrame)
	}
	return nil
}

func (c *serverConn) execute(j *job) {
	if j.done {
		return
	}
	if c.checkAccess != nil {
		if err := c.checkAccess(j.head); err != nil {
			j.setError(err)
			return
		}
	}
	if n := j.head.ResponseBytes(); n > 0 {
		j.alloc(int(n))
		if j.head.Verb == wire.Changed {
			clear(j.data) // The buffer must start zeroed, because a Changed request sets bits but never clears them.
		}
	}
	j.m = j.head.Message(j.data)
	info, err := c.session.Do(&j.m)
	if !j.head.Verb.Reads() {
		j.release()
	}
	if j.head.Verb == wire.BeginSync && err == nil {
		j.data = info.Marshal()
	}
	j.setError(err)
}

// respond writes a response. When several workers are waiting to respond, the last one sends all
// their responses with one system call. If the "more" argument is true, the response stays buffered
// because another follows immediately.
func (c *serverConn) respond(j *job, more bool) {
	c.queued.Add(1)
	c.writing.Lock()
	defer c.writing.Unlock()
	last := c.queued.Add(-1) == 0 && !more
	c.check(c.put(j))
	if last {
		c.check(c.send())
	}
	j.release()
	j.unreserve()
}

// flush sends the buffered responses.
func (c *serverConn) flush() {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.check(c.send())
}

// check closes the connection after a write error. Later responses are discarded.
func (c *serverConn) check(err error) {
	if err != nil && !c.broken {
		c.broken = true
		c.hangUp()
		_ = c.nc.Close() // This also stops the reader.
	}
}

// put writes a response to the buffer, which spills to the connection when full. Buffer errors are
// sticky.
func (c *serverConn) put(j *job) error {
	if by, due := deadline(c.writeBy); due {
		c.writeBy = by
		if err := c.nc.SetWriteDeadline(by); err != nil {
			return err
		}
	}
	c.corked.Cork()
	j.head.Payload = uint32(len(j.data))
	j.head.Put(c.outHead[:])
	if _, err := c.out.Write(c.outHead[:]); err != nil {
		return err
	}
	_, err := c.out.Write(j.data)
	return err
}

func (c *serverConn) send() error { return errors.Join(c.out.Flush(), c.corked.Uncork()) }
