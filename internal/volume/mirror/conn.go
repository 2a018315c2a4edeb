package mirror

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/host/cork"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	// pingEvery is the ping interval of an active connection. Idle connections are pinged in
	// rotation.
	pingEvery = time.Second
	// responseTimeout is how long the primary waits for an expected response from a silent server.
	// After that, the connection counts as broken. The actual wait can be up to half a second
	// shorter. TCP alone would take minutes to notice dropped packets.
	responseTimeout = 3 * time.Second
)

// replicaConn is one connection of a session with a remote replica.
type replicaConn struct {
	// session is the ID that the replica assigned to the session. It is 0 if this server is allowed
	// only to seal the replica, in which case the replica closes the connection after sealing.
	session uint64
	// closeWhenIdle makes an unused connection close itself. It is set before start.
	closeWhenIdle bool
	// load is the total data size of the outstanding messages, in bytes.
	load atomic.Int64

	nc           net.Conn
	in           *bufio.Reader
	readDeadline time.Time
	wg           sync.WaitGroup
	done         chan struct{} // closed when the connection has failed
	queue        chan *Message
	// written is closed when the writer goroutine has exited. From then on the writer accesses no
	// message data, and every message that was queued is registered in the pending field.
	written chan struct{}

	writing sync.Mutex // guards out and corked
	out     *bufio.Writer
	corked  *cork.Conn
	// lastPut is the ID of the last message that the put method has finished reading. putEnded signals a change.
	lastPut  atomic.Uint64
	putEnded chan struct{}

	mu      sync.Mutex
	err     error // why the connection ended
	nextID  uint64
	pending map[uint64]*Message
	// used is true if a message was sent since the last ping. idle is true while no response is
	// expected and the connection has no read deadline.
	used, idle bool
	pings      *time.Ticker
}

// newReplicaConn takes ownership of nc and seals a replica, or joins an existing session if session
// is not 0. ctx bounds the handshake.
func newReplicaConn(ctx context.Context, nc net.Conn, g wire.Greeting, session uint64) (*replicaConn, wire.Info, error) {
	stop := context.AfterFunc(ctx, func() { _ = nc.SetDeadline(time.Unix(1, 0)) })
	l := wrapConn(nc, session)
	info, err := l.hello(g)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return nil, wire.Info{}, errors.Join(err, nc.Close())
	}
	l.start()
	return l, info, nil
}

// wrapConn takes ownership of nc. The connection carries messages once it has been started.
func wrapConn(nc net.Conn, session uint64) *replicaConn {
	return &replicaConn{
		session: session, nc: nc, corked: cork.Of(nc), in: bufio.NewReaderSize(nc, 64<<10),
		out: bufio.NewWriterSize(nc, 64<<10), done: make(chan struct{}), written: make(chan struct{}),
		queue: make(chan *Message, localQueue), pending: map[uint64]*Message{}, putEnded: make(chan struct{}, 1),
	}
}

func (l *replicaConn) start() {
	l.used, l.pings = true, time.NewTicker(pingEvery)
	l.wg.Go(l.write)
	l.wg.Go(l.read)
}

func (l *replicaConn) hello(g wire.Greeting) (wire.Info, error) {
	payload := g.Marshal()
	b := make([]byte, wire.HeaderSize, wire.HeaderSize+len(payload))
	wire.Header{Verb: wire.Hello, Base: l.session, Payload: uint32(len(payload))}.Put(b)
	if _, err := l.nc.Write(append(b, payload...)); err != nil {
		return wire.Info{}, fmt.Errorf("seal replica %d: %w", g.ReplicaID, err)
	}
	h, err := wire.ReadHeader(l.in, b)
	if err != nil {
		return wire.Info{}, fmt.Errorf("seal replica %d: %w", g.ReplicaID, err)
	}
	answer, err := l.readShortPayload(h)
	if err != nil {
		return wire.Info{}, fmt.Errorf("seal replica %d: %w", g.ReplicaID, err)
	}
	if h.Verb != wire.Hello {
		return wire.Info{}, fmt.Errorf("seal replica %d: unexpected response type %d: %w", g.ReplicaID, h.Verb, wire.ErrFrame)
	}
	if h.Status != wire.OK {
		return wire.Info{}, fmt.Errorf("seal replica %d: %w", g.ReplicaID, h.Err(answer))
	}
	l.session = h.Base
	info, err := wire.ParseInfo(answer)
	info.Promised = time.Duration(h.Generation)
	return info, err
}

// maxInlinePending limits direct writes to the connection. While fewer messages than this are
// outstanding, the caller writes the next message itself, which avoids waking the writer goroutine.
// With more messages outstanding, it is better to let the writer goroutine batch them.
const maxInlinePending = 3

// Send queues a message for the writer goroutine, or writes it directly if the now argument is
// true. The queue is large enough for all messages that a primary has in flight.
func (l *replicaConn) Send(m *Message, now bool) {
	l.load.Add(int64(len(m.Data)))
	if now && l.sendNow(m) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		go m.Done(wire.Info{}, wire.ErrSessionOver) // use a goroutine, because close may no longer be waiting for messages
		return
	}
	l.queue <- m
}

// sendNow writes a message directly and reports whether it did. It declines if another goroutine is
// writing or the connection is busy. If the connection fails meanwhile, the reader completes the
// message.
func (l *replicaConn) sendNow(m *Message) bool {
	if !l.writing.TryLock() {
		return false
	}
	defer l.writing.Unlock()
	l.mu.Lock()
	ok := l.err == nil && len(l.queue) == 0 && len(l.pending) < maxInlinePending
	var h wire.Header
	if ok {
		h = l.expect(m)
	}
	l.mu.Unlock()
	if !ok {
		return false
	}
	l.corked.Cork()
	l.put(h, m)
	l.flush()
	return true
}

// close closes the connection. If clean is set, it first sends the queued messages and closes the
// session, so nothing is left in flight.
func (l *replicaConn) close(clean bool) {
	if clean {
		finished := make(chan struct{})
		l.Send(&Message{Message: wire.Message{Verb: wire.Close}, Done: func(wire.Info, error) { close(finished) }}, false)
		select {
		case <-finished:
		case <-l.done:
		}
	}
	l.fail(net.ErrClosed)
	l.wg.Wait()
}

// fail closes the connection with err. Only the first call has an effect. The reader goroutine
// completes the pending messages when it exits. The messages' buffers may be in use until then.
func (l *replicaConn) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return
	}
	l.err = err
	close(l.done)
	close(l.queue)
	_ = l.nc.Close()
}

// write sends messages and pings until the queue is closed and empty.
func (l *replicaConn) write() {
	defer close(l.written)
	defer l.pings.Stop()
	for {
		select {
		case m, ok := <-l.queue:
			if !ok {
				return
			}
			l.sendAll(m)
		case <-l.pings.C:
			switch {
			case !l.tryIdle():
				l.sendAll(ping())
			case l.closeWhenIdle:
				l.fail(net.ErrClosed)
			}
		}
	}
}

func ping() *Message {
	return &Message{Message: wire.Message{Verb: wire.Ping}, Done: func(wire.Info, error) {}}
}

// probe sends a ping on an idle connection. It never blocks: if the lock is held, the connection is
// either in use or closing, which can take seconds.
func (l *replicaConn) probe() {
	if !l.mu.TryLock() {
		return
	}
	defer l.mu.Unlock()
	if l.idle && l.err == nil && len(l.queue) == 0 {
		l.queue <- ping()
	}
}

// timedOut reports whether the connection failed because the peer stopped responding.
func (l *replicaConn) timedOut() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Is(l.err, os.ErrDeadlineExceeded)
}

// tryIdle makes an unused connection idle instead of pinging it, and reports whether it did.
func (l *replicaConn) tryIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used || len(l.pending) > 0 {
		l.used = false
		return false
	}
	l.idle = true
	l.pings.Stop()
	_ = l.nc.SetReadDeadline(time.Time{}) // the reader detects a closed connection
	return true
}

// extendDeadline extends the read deadline unless the connection is idle.
func (l *replicaConn) extendDeadline() error {
	// Setting a deadline costs more than reading the clock.
	now := time.Now()
	if l.readDeadline.Sub(now) >= responseTimeout-pingEvery/2 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.idle {
		return nil
	}
	l.readDeadline = now.Add(responseTimeout)
	return l.nc.SetReadDeadline(l.readDeadline)
}

// sendAll sends m and any other queued messages in one system call.
func (l *replicaConn) sendAll(m *Message) {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.corked.Cork()
	l.send(m)
	for len(l.queue) > 0 {
		if next, ok := <-l.queue; ok {
			l.send(next)
		}
	}
	l.flush()
}

// send writes one message to the connection. If the connection has already failed, send only
// registers the message as pending, so that the reader goroutine completes it with an error.
func (l *replicaConn) send(m *Message) {
	l.mu.Lock()
	h := l.expect(m)
	failed := l.err != nil
	l.mu.Unlock()
	if !failed {
		l.put(h, m)
	}
}

// expect registers a message as pending and returns its header. The caller holds l.mu.
func (l *replicaConn) expect(m *Message) wire.Header {
	if l.used = l.used || m.Verb != wire.Ping; l.idle {
		l.idle = false
		l.pings.Reset(pingEvery)
		_ = l.nc.SetReadDeadline(time.Now().Add(responseTimeout))
	}
	l.nextID++
	l.pending[l.nextID] = m
	return wire.HeaderOf(&m.Message, l.nextID)
}

// put writes a frame to the buffer, which spills to the connection when full.
func (l *replicaConn) put(h wire.Header, m *Message) {
	var head [wire.HeaderSize]byte
	h.Put(head[:])
	_, err := l.out.Write(head[:])
	if err == nil && m.Verb.Carries() {
		_, err = l.out.Write(m.Data)
	}
	if err != nil {
		l.fail(err)
		return
	}
	l.lastPut.Store(h.ID)
	select {
	case l.putEnded <- struct{}{}:
	default:
	}
}

// awaitPut waits until a message has been written. A response can overtake the end of the put method by a moment, but a
// hostile replica can respond as soon as it has seen the header. If the message were completed then, its buffer could be
// filled with another volume's data while it is still being sent (invariant A3).
func (l *replicaConn) awaitPut(id uint64) error {
	if l.lastPut.Load() >= id {
		return nil
	}
	timeout := time.NewTimer(responseTimeout)
	defer timeout.Stop()
	for l.lastPut.Load() < id {
		select {
		case <-l.putEnded:
		case <-l.done:
			return net.ErrClosed
		case <-timeout.C:
			return fmt.Errorf("replica sent a response before it had read the request: %w", wire.ErrFrame)
		}
	}
	return nil
}

func (l *replicaConn) flush() {
	if err := errors.Join(l.out.Flush(), l.corked.Uncork()); err != nil {
		l.fail(err)
	}
}

// read processes responses until the connection ends, and then fails the remaining messages.
func (l *replicaConn) read() {
	var buf [wire.HeaderSize]byte
	for {
		if err := l.readOne(buf[:]); err != nil {
			l.fail(err)
			break
		}
	}
	<-l.written
	l.writing.Lock() // wait for any inline writer; no new one can start
	l.mu.Lock()
	left := l.pending
	l.pending = map[uint64]*Message{}
	l.mu.Unlock()
	l.writing.Unlock()
	for _, m := range left {
		m.Done(wire.Info{}, wire.ErrSessionOver)
	}
}

func (l *replicaConn) readOne(buf []byte) error {
	if err := l.extendDeadline(); err != nil {
		return err
	}
	h, err := wire.ReadHeader(l.in, buf)
	if err != nil {
		return err
	}
	if err := l.awaitPut(h.ID); err != nil {
		return err
	}
	l.mu.Lock()
	m := l.pending[h.ID]
	delete(l.pending, h.ID)
	l.mu.Unlock()
	if m == nil {
		return fmt.Errorf("replica sent a response to an unknown request: %w", wire.ErrFrame)
	}
	l.load.Add(-int64(len(m.Data)))
	info, status, err := l.payload(h, m)
	if err != nil {
		m.Done(wire.Info{}, wire.ErrSessionOver)
		return err
	}
	m.Done(info, status)
	if errors.Is(status, wire.ErrSessionOver) {
		return status
	}
	return nil
}

// payload reads a response's payload. status is the result reported by the replica, and err is a
// connection failure.
func (l *replicaConn) payload(h wire.Header, m *Message) (info wire.Info, status, err error) {
	if h.Status == wire.OK && m.Verb.Reads() {
		if int(h.Payload) != len(m.Data) {
			return info, nil, fmt.Errorf("replica read: got %d bytes, requested %d: %w", h.Payload, len(m.Data), wire.ErrFrame)
		}
		_, err = io.ReadFull(l.in, m.Data)
		return info, nil, err
	}
	b, err := l.readShortPayload(h)
	if err != nil {
		return info, nil, err
	}
	if h.Status != wire.OK {
		return info, h.Err(b), nil
	}
	if m.Verb == wire.BeginSync {
		info, err = wire.ParseInfo(b)
	}
	return info, nil, err
}

// maxShortPayload limits a response that has no volume data, in bytes. It is far above the size of an error's text.
const maxShortPayload = 64 << 10

func (l *replicaConn) readShortPayload(h wire.Header) ([]byte, error) {
	if h.Payload > maxShortPayload {
		return nil, fmt.Errorf("replica sent a status of %d bytes: %w", h.Payload, wire.ErrFrame)
	}
	b := make([]byte, h.Payload)
	_, err := io.ReadFull(l.in, b)
	return b, err
}
