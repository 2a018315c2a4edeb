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

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/cork"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/readowner"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	// window is how many requests of one connection may be unanswered before
	// no more are read. It is more than a holder ever has in flight, or a slow
	// disk would hide its pings.
	window = 1024
	// helloTimeout bounds how long a connection may take to say what it
	// wants.
	helloTimeout = 10 * time.Second
	// writeTimeout is how long a holder may take no answer, at least, before its connection is ended; at most twice
	// that. It may be silent for ever: TCP's keepalive finds one that is gone.
	writeTimeout = 15 * time.Second
)

// Serve serves one holder's connection, which begins a session or joins one, until it ends or
// ctx does. It closes the connection. Garbage ends it with an error, and so does a peer
// that authorize rejects.
func Serve(ctx context.Context, nc net.Conn, store Keeper, authorize Authorizer) error {
	defer nc.Close()
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
	defer stop()
	var watching sync.WaitGroup
	defer watching.Wait()
	over := make(chan struct{})
	defer close(over)
	c := &serverConn{nc: nc, below: cork.Of(nc), in: bufio.NewReaderSize(nc, 64<<10), out: bufio.NewWriterSize(nc, 64<<10), slots: make(chan struct{}, window)}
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
	c.awaitMemory = func(n int64) error { return c.memory.Acquire(ctx, n) }
	c.turn = readowner.New(c.giveTurn)
	defer c.turn.Stop()
	c.depth, c.started = volume.Depth(), 1
	c.workers.Go(c.work)
	c.workers.Wait()
	// A session that was not closed clean ends with the next one: until then
	// nobody uses it.
	if isClosed(suspended) || errors.Is(c.err, io.EOF) || errors.Is(c.err, cork.ErrCut) || ctx.Err() != nil || errors.Is(c.err, net.ErrClosed) {
		return nil
	}
	return c.err
}

// serverConn is the replica's side of a connection. Its workers take turns: one
// reads requests and carries out those that most likely do not wait for the
// disk. Before it carries out any other it lets the next worker read. So a
// request passes from the network to the disk and back without waiting for
// another goroutine (Schmidt et al. 2000, Leader/Followers).
type serverConn struct {
	nc          net.Conn
	session     *Session
	slots       chan struct{} // one for each request that is not answered
	turn        *readowner.Turn
	found       func(*Replica)      // is told which one the holder wants
	checkSize   func(int64) error   // see Access
	memory      *semaphore.Weighted // see Access
	awaitMemory func(n int64) error // ends with the connection's context

	reading sync.Mutex // whose turn it is; guards in and err
	in      *bufio.Reader
	err     error // why no more is read
	head    [wire.HeaderSize]byte

	// depth is how many workers may be busy. Those who wait for the disk together are served together: by its queue,
	// or by one sync of what their writes need first.
	depth   int
	workers sync.WaitGroup

	mu      sync.Mutex
	started int    // workers: one more than were ever busy
	busy    int    // workers that carry a request out
	todo    []*job // requests that found all others busy

	writing sync.Mutex // guards out, broken and writeBy
	out     *bufio.Writer
	outHead [wire.HeaderSize]byte
	below   *cork.Conn
	broken  bool
	writeBy time.Time    // the write deadline
	queued  atomic.Int32 // who want to write
}

// job is a request and then its answer.
type job struct {
	head wire.Header
	m    wire.Message // what the request asks
	data []byte       // a write's, a read's, or an answer's text
	pool *sync.Pool
	buf  *[]byte // what data is in, from the pool
	done bool
	// reserved is what the job holds of the peer's memory budget, in bytes.
	reserved int64
}

// Buffers for payloads, most of which are small.
var (
	smallPayloads = sync.Pool{New: func() any { b := make([]byte, atOnce); return &b }}
	largePayloads = sync.Pool{New: func() any { b := make([]byte, largePayload); return &b }}
)

// take makes room for n bytes; the largest are not kept.
func (j *job) take(n int) {
	j.pool = &smallPayloads
	if n > atOnce {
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
func (c *serverConn) hello(ctx context.Context, store Keeper, authorize Authorizer) error {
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
		return fmt.Errorf("replica connection from %s begins with verb %d: %w", c.nc.RemoteAddr(), h.Verb, wire.ErrFrame)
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
		info, err = c.seal(store, g, h.Base, access)
	}
	answer.judge(err)
	if err == nil {
		answer.data = info.Marshal()
	}
	if c.session != nil {
		answer.head.Base = c.session.number
	}
	if werr := errors.Join(c.nc.SetReadDeadline(time.Time{}), c.put(answer), c.send()); werr != nil {
		return werr
	}
	return err
}

func (c *serverConn) seal(store Keeper, g wire.Greeting, join uint64, access Access) (info wire.Info, err error) {
	r, err := store.Get(g.VolumeID, g.ReplicaID)
	if err != nil {
		return info, err
	}
	if g.ClusterID != r.opts.ClusterID {
		return info, fmt.Errorf("a holder of cluster %s: %w", g.ClusterID, ErrForeign)
	}
	// The seal is above the catalog's epoch after the catalog was restored from a backup.
	if limit := max(access.Epoch, r.Info().SealedEpoch); g.Epoch > limit {
		return info, fmt.Errorf("epoch %d is above the volume's epoch %d: %w", g.Epoch, limit, ErrDenied)
	}
	c.found(r)
	var session *Session
	if join != 0 {
		session, err = r.join(join)
		info = r.Info().Info
	} else {
		session, info, err = r.Seal(g.Epoch)
	}
	if access.ReadWrite {
		c.session, c.checkSize, c.memory = session, access.CheckSize, access.Memory
	}
	return info, err
}

// judge puts an error into an answer.
func (j *job) judge(err error) {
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
		errors.Is(err, ErrForeign), errors.Is(err, ErrInUse), errors.Is(err, ErrDenied):
		j.head.Status = wire.Refused
	}
	j.release()
	j.data = []byte(err.Error())
}

// work takes turns with the other workers until the connection ends.
func (c *serverConn) work() {
	for {
		j, mine := c.read()
		if j == nil {
			return
		}
		for ; mine; j, mine = c.finish() {
			c.carryOut(j)
			c.answer(j, false)
			<-c.slots
		}
	}
}

// claim reports whether the worker should carry out what it has read. If all
// others are busy it goes on reading: somebody must hear the pings.
func (c *serverConn) claim(j *job) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.busy == c.depth {
		c.todo = append(c.todo, j)
		return false
	}
	c.occupy()
	return true
}

// occupy counts a worker as busy, and sees that another one is there to read. It needs mu.
func (c *serverConn) occupy() {
	if c.busy++; c.busy >= c.started {
		c.started++
		c.workers.Go(c.work)
	}
}

// finish ends a request, and takes the next that has been waiting, if there is
// one.
func (c *serverConn) finish() (*job, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.todo) == 0 {
		c.busy--
		return nil, false
	}
	j := c.todo[0]
	c.todo = c.todo[1:]
	return j, true
}

// read waits for the worker's turn and then serves requests up to the first that
// may wait for the disk, which it returns; mine reports whether the worker should
// carry it out. Nothing is returned when the connection has ended.
func (c *serverConn) read() (j *job, mine bool) {
	c.reading.Lock()
	j = &job{}
	held := false // answers wait to be sent together
	for c.err == nil {
		if err := c.next(j); err != nil {
			c.err = fmt.Errorf("replica connection from %s: %w", c.nc.RemoteAddr(), err)
			break
		}
		if kept := c.tryOut(j); !kept {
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
		held = c.in.Buffered() > 0 || c.below.Buffered() > 0
		c.answer(j, held)
	}
	c.reading.Unlock()
	return nil, false
}

// tryOut carries out a request if that most likely does not wait for the disk.
// If it did wait the worker may have lost its turn; then it counts as busy.
func (c *serverConn) tryOut(j *job) (kept bool) {
	h := j.head
	if h.Verb == wire.Ping {
		// Answered here: it asks whether this process lives, not the disk.
		j.done = true
		return true
	}
	if h.FUA || h.Verb != wire.Write && (h.Verb != wire.Read || h.Snapshot != 0) || h.Len > atOnce || !c.mayTry() {
		return true
	}
	mark := c.turn.Begin()
	var err error
	if h.Verb == wire.Write {
		j.done, err = c.session.TryWriteAt(j.data, h.Off, h.Generation)
	} else {
		j.take(int(h.Len))
		j.done, err = c.session.TryReadAt(j.data, h.Off)
	}
	kept = c.turn.End(mark)
	if j.done && h.Verb == wire.Write || !j.done && h.Verb == wire.Read {
		j.release()
	}
	j.judge(err)
	return kept
}

// mayTry reports whether the worker that reads may try to carry out a request: if
// the disk holds it up another one must be left to read.
func (c *serverConn) mayTry() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.busy < c.depth && !c.turn.Stuck()
}

// giveTurn takes the turn from a worker that the disk holds up, for another one.
func (c *serverConn) giveTurn() {
	c.mu.Lock()
	c.occupy()
	c.mu.Unlock()
	c.reading.Unlock()
	c.flush()
}

// deadline is a new one, if the old one is due to be moved: that costs more than looking at the clock.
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
	if err := legal(j.head); err != nil {
		return err
	}
	j.done = false
	if err := c.reserve(j); err != nil {
		return err
	}
	if n := j.head.Payload; n > 0 {
		j.take(int(n))
		if _, err = io.ReadFull(c.in, j.data); err != nil {
			c.unreserve(j)
		}
	}
	return err
}

// legal refuses what no holder sends.
func legal(h wire.Header) error {
	payload := int64(0)
	if h.Verb.Carries() {
		payload = h.Len
	}
	if h.Verb == wire.Hello || h.Status != wire.OK || int64(h.Payload) != payload || bufferBytes(h) > volume.MaxRequest {
		return fmt.Errorf("request of verb %d for %d bytes with a payload of %d: %w", h.Verb, h.Len, h.Payload, wire.ErrFrame)
	}
	return nil
}

func (c *serverConn) carryOut(j *job) {
	if j.done {
		return
	}
	if grows := j.head.Verb == wire.Resize || j.head.Verb == wire.BeginSync; grows && c.checkSize != nil {
		if err := c.checkSize(j.head.Len); err != nil {
			j.judge(err)
			return
		}
	}
	if n := j.head.AnswerBytes(); n > 0 {
		j.take(int(n))
		if j.head.Verb == wire.Changed {
			clear(j.data) // bits are only set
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
	j.judge(err)
}

// answer sends an answer. Those who come while another one writes are sent
// with one system call, by the last of them; so are those of which more follow
// at once.
func (c *serverConn) answer(j *job, more bool) {
	c.queued.Add(1)
	c.writing.Lock()
	defer c.writing.Unlock()
	last := c.queued.Add(-1) == 0 && !more
	c.check(c.put(j))
	if last {
		c.check(c.send())
	}
	j.release()
	c.unreserve(j)
}

// flush sends the answers that wait for more.
func (c *serverConn) flush() {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.check(c.send())
}

// check ends the connection after an error; answers then only pass through.
func (c *serverConn) check(err error) {
	if err != nil && !c.broken {
		c.broken = true
		_ = c.nc.Close() // the reader ends, too
	}
}

// put writes an answer to the buffer, or, if that is full, to the connection.
// Errors of the buffer stay.
func (c *serverConn) put(j *job) error {
	if by, due := deadline(c.writeBy); due {
		c.writeBy = by
		if err := c.nc.SetWriteDeadline(by); err != nil {
			return err
		}
	}
	c.below.Cork()
	j.head.Payload = uint32(len(j.data))
	j.head.Put(c.outHead[:])
	if _, err := c.out.Write(c.outHead[:]); err != nil {
		return err
	}
	_, err := c.out.Write(j.data)
	return err
}

func (c *serverConn) send() error { return errors.Join(c.out.Flush(), c.below.Uncork()) }
