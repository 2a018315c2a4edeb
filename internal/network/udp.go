package network

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// This file forwards UDP. Each client address gets its own flow to the machine, similar to a
// connection. A flow expires when it is idle in both directions, and a later datagram creates a new
// one.

const (
	// flowIdleTimeout is how long a flow may be idle (RFC 4787, REQ-5).
	flowIdleTimeout = 2 * time.Minute
	// maxDatagram is the maximum size of a datagram, in bytes.
	maxDatagram = 1<<16 - 1
	// flowQueueLen and flowQueueBytes limit the datagrams queued per flow. Further datagrams are
	// dropped, as on any network.
	flowQueueLen, flowQueueBytes = 64, maxDatagram
	// flowsPerSecond limits the new flows of a port. One forged datagram can cost a TLS handshake.
	flowsPerSecond = 500
)

// servePackets forwards the datagrams that arrive on a published port until the port is closed.
func (l *listener) servePackets(ctx context.Context, conn net.PacketConn) {
	var flows sync.Map // It maps a client's netip.AddrPort to its *udpFlow.
	newFlows := rate.NewLimiter(flowsPerSecond, flowsPerSecond)
	buf := make([]byte, maxDatagram)
	for {
		n, address, err := conn.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		from, ok := address.(*net.UDPAddr)
		if err != nil || !ok {
			continue // The error is about an undeliverable reply, which affects only one client.
		}
		if s, ok := flows.Load(from.AddrPort()); ok {
			s.(*udpFlow).enqueue(buf[:n])
		} else if newFlows.Allow() {
			s := &udpFlow{conn: conn, address: from, queue: make(chan []byte, flowQueueLen)}
			s.enqueue(buf[:n])
			flows.Store(from.AddrPort(), s)
			l.done.Go(func() {
				defer flows.Delete(from.AddrPort())
				l.serveFlow(ctx, s)
			})
		}
	}
}

// serveFlow forwards a flow until it ends.
func (l *listener) serveFlow(ctx context.Context, s *udpFlow) {
	ctx, release := l.admit(ctx, s.address)
	defer release()
	ctx, guest, end := l.dialBackend(ctx, s.address)
	if guest == nil {
		return
	}
	defer end()
	ctx, cancel := context.WithCancel(ctx)
	splicePackets(ctx, &flowConn{udpFlow: s, ctx: ctx, cancel: cancel}, guest)
}

// udpFlow is the state of one external client of a published port.
type udpFlow struct {
	conn    net.PacketConn
	address net.Addr
	queue   chan []byte
	// queuedBytes is the size of the datagrams in queue.
	queuedBytes atomic.Int64
}

// enqueue queues a copy of a datagram if there is room. Only one goroutine may call it.
func (s *udpFlow) enqueue(datagram []byte) {
	if size := int64(len(datagram)); len(s.queue) < flowQueueLen && s.queuedBytes.Load()+size <= flowQueueBytes {
		s.queuedBytes.Add(size)
		s.queue <- bytes.Clone(datagram)
	}
}

// flowConn adapts the client side of a flow to io.ReadWriteCloser.
type flowConn struct {
	*udpFlow
	ctx    context.Context
	cancel context.CancelFunc
}

func (r *flowConn) Close() error {
	r.cancel()
	return nil
}

func (r *flowConn) Read(b []byte) (int, error) {
	select {
	case packet := <-r.queue:
		r.queuedBytes.Add(-int64(len(packet)))
		return copy(b, packet), nil
	case <-r.ctx.Done():
		return 0, r.ctx.Err()
	}
}

func (r *flowConn) Write(b []byte) (int, error) { return r.conn.WriteTo(b, r.address) }

// splicePackets copies datagrams in both directions until one direction fails, the flow times out,
// or ctx is done. Each Read and Write transfers one datagram. It closes both ends.
func splicePackets(ctx context.Context, a, b io.ReadWriteCloser) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() {
		_ = a.Close()
		_ = b.Close()
	})
	idle := time.AfterFunc(flowIdleTimeout, cancel)
	defer idle.Stop()
	carry := func(to io.Writer, from io.Reader) {
		defer cancel()
		buf := make([]byte, maxDatagram)
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			idle.Reset(flowIdleTimeout)
			if _, err := to.Write(buf[:n]); err != nil {
				return
			}
		}
	}
	var back sync.WaitGroup
	back.Go(func() { carry(a, b) })
	carry(b, a)
	back.Wait()
}

// packetStream frames datagrams on a stream, each prefixed by its length (2 bytes, big endian).
type packetStream struct{ net.Conn }

// Read reads one datagram, and discards any part that does not fit in b.
func (p *packetStream) Read(b []byte) (int, error) {
	var length [2]byte
	if _, err := io.ReadFull(p.Conn, length[:]); err != nil {
		return 0, err
	}
	n := int(binary.BigEndian.Uint16(length[:]))
	fits := min(n, len(b))
	if _, err := io.ReadFull(p.Conn, b[:fits]); err != nil {
		return 0, err
	}
	_, err := io.CopyN(io.Discard, p.Conn, int64(n-fits))
	return fits, err
}

// Write writes one datagram.
func (p *packetStream) Write(b []byte) (int, error) {
	if len(b) > maxDatagram {
		return 0, errors.New("datagram is too long")
	}
	_, err := p.Conn.Write(append(binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(b)), uint16(len(b))), b...))
	return len(b), err
}
