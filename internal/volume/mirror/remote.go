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

// Remote is another server, as the holders on this one reach it. Safe for concurrent use.
type Remote struct {
	// Connect makes an authenticated connection to it.
	Connect func(context.Context) (net.Conn, error)
	// Lanes is how many connections a session may have beside its first.
	Lanes int

	round round
}

// Lanes is Remote.Lanes for so many cores. One core encrypts a connection, at some 10 Gbit/s.
func Lanes(cores int) int { return min(max(1, cores/2), 8) }

const (
	// bulk is from which size on a message keeps off the first lane, where flushes and small writes would wait
	// behind it. crowded is with how much in flight on each lane another one is opened. In bytes.
	bulk, crowded = 64 << 10, 2 << 20
	// joinPause is the time after a lane could not be opened.
	joinPause = 10 * time.Second
)

// remoteLink is a Link to a replica on another server. Its messages may take any lane: a replica carries them out in
// any order anyway, and the core never has two in flight whose order matters (I6). When one lane breaks, the link does.
type remoteLink struct {
	remote   *Remote
	greeting wire.Greeting
	ctx      context.Context // ends with any lane
	end      context.CancelFunc
	wg       sync.WaitGroup
	first    *lane

	mu      sync.Mutex
	more    []*lane
	joining bool
}

// Link seals a replica there. ctx bounds the sealing.
func (r *Remote) Link(ctx context.Context, g wire.Greeting) (Link, wire.Info, error) {
	l := &remoteLink{remote: r, greeting: g}
	first, info, err := l.open(ctx, 0)
	if err != nil {
		return nil, wire.Info{}, err
	}
	l.first = first
	l.ctx, l.end = context.WithCancel(context.Background())
	l.wg.Go(func() { l.keep(first) })
	return l, info, nil
}

func (l *remoteLink) open(ctx context.Context, session uint64) (*lane, wire.Info, error) {
	nc, err := l.remote.Connect(ctx)
	if err != nil {
		return nil, wire.Info{}, err
	}
	return newLane(ctx, nc, l.greeting, session)
}

// keep owns a lane until that or the link ends, and then ends both.
func (l *remoteLink) keep(one *lane) {
	leave := l.remote.round.enter(one)
	select {
	case <-one.done:
	case <-l.ctx.Done():
	}
	l.end()
	leave()
	one.close(false)
}

func (l *remoteLink) Send(m *Message, now bool) {
	if len(m.Data) < bulk {
		l.first.Send(m, now)
		return
	}
	l.bulkLane().Send(m, now)
}

// bulkLane is the one with the least to do. Most volumes never need more than their first.
func (l *remoteLink) bulkLane() *lane {
	l.mu.Lock()
	defer l.mu.Unlock()
	best := l.first
	if len(l.more) > 0 {
		best = slices.MinFunc(l.more, func(a, b *lane) int { return cmp.Compare(a.load.Load(), b.load.Load()) })
	}
	if best.load.Load() >= crowded && len(l.more) < l.remote.Lanes && l.first.session != 0 && !l.joining && l.ctx.Err() == nil {
		l.joining = true
		l.wg.Go(l.join)
	}
	return best
}

// join adds a lane. The link works without it.
func (l *remoteLink) join() {
	ctx, cancel := context.WithTimeout(l.ctx, dialTimeout)
	defer cancel()
	one, _, err := l.open(ctx, l.first.session)
	if err == nil && one.session != l.first.session { // an older version has taken the replica over
		one.close(false)
		err = wire.ErrSessionOver
	}
	if err != nil {
		_ = backoff.Sleep(l.ctx, joinPause)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.joining = false; err == nil {
		l.more = append(l.more, one)
		l.wg.Go(func() { l.keep(one) })
	}
}

func (l *remoteLink) Done() <-chan struct{} { return l.ctx.Done() }

func (l *remoteLink) Close(clean bool) (free bool) {
	l.first.close(clean)
	l.mu.Lock()
	l.end() // no lane begins to join after this
	l.mu.Unlock()
	l.wg.Wait()
	return true
}
