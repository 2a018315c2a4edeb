package network

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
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
)

// servePackets forwards the datagrams that arrive on a published port until the port is closed.
func (l *listener) servePackets(ctx context.Context, conn net.PacketConn) {
	var flows sync.Map // It maps a client's netip.AddrPort to its *udpFlow.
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
		if from.IP.IsUnspecified() || layout.IsOwnDevice(from.Zone) || layout.IsTunnelPort(from.Port) {
			continue // Replies would go to the loopback address, to any later network with the same bridge, or into a tunnel.
		}
		if s, ok := flows.Load(from.AddrPort()); ok {
			s.(*udpFlow).enqueue(buf[:n])
		} else if l.allowFlow() {
			ctx, release := l.admit(ctx, from)
			ctx, end := l.ports.untilEnded(ctx, from)
			s := &udpFlow{conn: conn, address: from, queue: make(chan []byte, flowQueueLen)}
			s.enqueue(buf[:n])
			flows.Store(from.AddrPort(), s)
			l.done.Go(func() {
				defer release()
				defer end()
				defer flows.Delete(from.AddrPort())
				l.serveFlow(ctx, s)
			})
		}
	}
}

// EndFlows ends the UDP flows whose client or backend is in the subnets. The other end can keep a flow alive for as long
// as it likes, so it would otherwise reach the next owner of that address.
func (p *Ports) EndFlows(subnets []netip.Prefix) {
	for key := range p.flowEnds.Range {
		end := key.(*flowEnd)
		if slices.ContainsFunc(subnets, func(subnet netip.Prefix) bool { return subnet.Contains(end.address) }) {
			end.cancel()
		}
	}
}

// flowEnd is the client or the backend of a flow.
type flowEnd struct {
	address netip.Addr
	cancel  context.CancelFunc
}

// untilEnded returns a context that EndFlows cancels for a peer's subnet. The caller must call release.
func (p *Ports) untilEnded(ctx context.Context, peer net.Addr) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancel(ctx)
	end := &flowEnd{addressOf(peer), cancel}
	p.flowEnds.Store(end, nil)
	return ctx, func() {
		cancel()
		p.flowEnds.Delete(end)
	}
}

// spliceFlow is like splicePackets, and also ends with the guest's subnet.
func (p *Ports) spliceFlow(ctx context.Context, client packetConn, guest net.Conn) {
	ctx, release := p.untilEnded(ctx, guest.RemoteAddr())
	defer release()
	splicePackets(ctx, client, packetsOf(guest))
}

// serveFlow forwards a flow until it ends.
func (l *listener) serveFlow(ctx context.Context, s *udpFlow) {
	ctx, guest, end := l.dialBackend(ctx, s.address)
	if guest == nil {
		return
	}
	defer end()
	ctx, cancel := context.WithCancel(ctx)
	l.ports.spliceFlow(ctx, &flowConn{udpFlow: s, ctx: ctx, cancel: cancel}, guest)
}

// udpFlow is the state of one external client of a published port.
type udpFlow struct {
	conn    net.PacketConn
	address net.Addr
	queue   chan []byte
	// queuedBytes is the size of the datagrams in queue.
	queuedBytes atomic.Int64
}

// enqueue queues a copy of a datagram unless the queue is full. Only one goroutine may call it.
func (s *udpFlow) enqueue(datagram []byte) {
	if size := int64(len(datagram)); len(s.queue) < flowQueueLen && s.queuedBytes.Load()+size <= flowQueueBytes {
		s.queuedBytes.Add(size)
		s.queue <- bytes.Clone(datagram)
	}
}

// packetConn is one end of a flow. Each Write transfers one datagram.
type packetConn interface {
	io.WriteCloser
	// next waits for a datagram. It holds no buffer meanwhile, because most flows are idle.
	next() ([]byte, error)
}

// packetsOf returns the datagrams of a UDP socket or of a tunnel.
func packetsOf(conn net.Conn) packetConn {
	if socket, ok := socketOf(conn).(*net.UDPConn); ok {
		return packetSocket{conn, socket}
	}
	return packetStream{conn}
}

// flowConn is the client's end of a flow.
type flowConn struct {
	*udpFlow
	ctx    context.Context
	cancel context.CancelFunc
}

func (r *flowConn) Close() error {
	r.cancel()
	return nil
}

func (r *flowConn) next() ([]byte, error) {
	select {
	case packet := <-r.queue:
		r.queuedBytes.Add(-int64(len(packet)))
		return packet, nil
	case <-r.ctx.Done():
		return nil, r.ctx.Err()
	}
}

func (r *flowConn) Write(b []byte) (int, error) { return r.conn.WriteTo(b, r.address) }

// splicePackets copies datagrams in both directions until one direction fails, the flow times out,
// or ctx is done. It closes both ends.
func splicePackets(ctx context.Context, a, b packetConn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() {
		_ = a.Close()
		_ = b.Close()
	})
	idle := time.AfterFunc(flowIdleTimeout, cancel)
	defer idle.Stop()
	carry := func(to, from packetConn) {
		defer cancel()
		for {
			packet, err := from.next()
			if err != nil {
				return
			}
			idle.Reset(flowIdleTimeout)
			if _, err := to.Write(packet); err != nil {
				return
			}
		}
	}
	var back sync.WaitGroup
	back.Go(func() { carry(a, b) })
	carry(b, a)
	back.Wait()
}

// packetSocket is a connection to a local guest, and the socket beneath it.
type packetSocket struct {
	net.Conn

	socket *net.UDPConn
}

func (p packetSocket) next() ([]byte, error) {
	raw, err := p.socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	var size int
	var peekErr error
	err = raw.Read(func(fd uintptr) (done bool) {
		size, _, peekErr = unix.Recvfrom(int(fd), nil, unix.MSG_PEEK|unix.MSG_TRUNC)
		return !errors.Is(peekErr, unix.EAGAIN)
	})
	if err := errors.Join(err, peekErr); err != nil {
		return nil, err
	}
	packet := make([]byte, size+1) // A read of no bytes would leave an empty datagram in the socket.
	n, err := p.Read(packet)
	return packet[:n], err
}

// packetStream frames datagrams on a stream, each prefixed by its length (2 bytes, big endian).
type packetStream struct{ net.Conn }

func (p packetStream) next() ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(p.Conn, length[:]); err != nil {
		return nil, err
	}
	packet := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(p.Conn, packet)
	return packet, err
}

// Write writes one datagram.
func (p packetStream) Write(b []byte) (int, error) {
	if len(b) > maxDatagram {
		return 0, errors.New("datagram is too long")
	}
	_, err := p.Conn.Write(append(binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(b)), uint16(len(b))), b...))
	return len(b), err
}
