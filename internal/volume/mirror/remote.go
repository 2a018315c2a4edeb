package mirror

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Remote connects the primaries on this server to another server. It is safe for concurrent use.
type Remote struct {
	// Connect opens an authenticated connection to the server.
	Connect func(context.Context) (net.Conn, error)
	// ExtraConns is the maximum number of additional connections per session.
	ExtraConns int

	pinger idlePinger
	redial redialer
}

// ExtraConnsFor returns the value of Remote.ExtraConns for the given number of CPU cores. Extra
// connections help because each connection is encrypted by one core, at about 10 Gbit/s.
func ExtraConnsFor(cores int) int { return min(max(1, cores/2), 8) }

const (
	// Messages of at least bulkThreshold bytes use the additional connections, so that flushes and
	// small writes on the first connection do not queue behind them. Another connection is opened
	// when even the least loaded one has saturatedBytes in flight.
	bulkThreshold, saturatedBytes = 64 << 10, 2 << 20
	// joinTimeout bounds an attempt to open an additional connection, for which no request waits.
	// joinPause is the delay after a failure.
	joinTimeout, joinPause = 10 * time.Second, 10 * time.Second
)

// remoteLink is a Link to a replica on another server. A message may use any of the link's
// connections. This is safe because a replica executes messages in any order, and the core never
// has two messages in flight whose order matters (invariant I6). If one connection breaks, the
// whole link breaks.
type remoteLink struct {
	remote   *Remote
	greeting wire.Greeting
	ctx      context.Context // canceled when any connection ends
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	first    *replicaConn

	mu      sync.Mutex
	extra   []*replicaConn
	joining bool
}

// Link connects to a replica on the server and seals it. ctx bounds only the handshake.
func (r *Remote) Link(ctx context.Context, g wire.Greeting) (Link, wire.Info, error) {
	l := &remoteLink{remote: r, greeting: g}
	first, info, err := l.open(ctx, 0)
	if err != nil {
		return nil, wire.Info{}, err
	}
	l.first = first
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.wg.Go(func() { l.supervise(first) })
	return l, info, nil
}

func (l *remoteLink) open(ctx context.Context, session uint64) (*replicaConn, wire.Info, error) {
	nc, err := l.remote.redial.dial(ctx, l.remote.Connect)
	if err != nil {
		return nil, wire.Info{}, err
	}
	return newReplicaConn(ctx, nc, l.greeting, session)
}

// supervise waits until either the given connection or the whole link ends. It then closes the
// connection and the link.
func (l *remoteLink) supervise(conn *replicaConn) {
	leave := l.remote.pinger.add(conn)
	select {
	case <-conn.done:
	case <-l.ctx.Done():
	}
	l.cancel()
	leave()
	conn.close(false)
}

func (l *remoteLink) Send(m *Message, now bool) {
	if len(m.Data) < bulkThreshold {
		l.first.Send(m, now)
		return
	}
	l.bulkConn().Send(m, now)
}

// bulkConn returns the least loaded connection for bulk data. Most volumes never need more than
// their first connection.
func (l *remoteLink) bulkConn() *replicaConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	best := l.first
	if len(l.extra) > 0 {
		best = slices.MinFunc(l.extra, func(a, b *replicaConn) int { return cmp.Compare(a.load.Load(), b.load.Load()) })
	}
	// Open another connection if even the least loaded connection is saturated. Joining the session
	// requires a session ID, so skip this step if the replica assigned none (ID 0). The replica
	// would treat a handshake with ID 0 as the start of a new session, and would end the current
	// session.
	if best.load.Load() >= saturatedBytes && len(l.extra) < l.remote.ExtraConns && l.first.session != 0 && !l.joining &&
		l.ctx.Err() == nil {
		l.joining = true
		l.wg.Go(l.join)
	}
	return best
}

// join adds a connection to the session. The link keeps working if that fails.
func (l *remoteLink) join() {
	ctx, cancel := context.WithTimeout(l.ctx, joinTimeout)
	defer cancel()
	conn, _, err := l.open(ctx, l.first.session)
	if err == nil && conn.session != l.first.session { // the connection did not join the session
		conn.close(false)
		err = wire.ErrSessionOver
	}
	if err != nil {
		_ = backoff.Sleep(l.ctx, joinPause)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.joining = false; err == nil {
		l.extra = append(l.extra, conn)
		l.wg.Go(func() { l.supervise(conn) })
	}
}

func (l *remoteLink) Done() <-chan struct{} { return l.ctx.Done() }

func (l *remoteLink) Close(clean bool) (free bool) {
	l.first.close(clean)
	l.mu.Lock()
	l.cancel() // no new connection can start joining after this
	l.mu.Unlock()
	l.wg.Wait()
	return true
}
