package mirror

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Session is a sealed session with a replica on this server. It returns the same errors as
// Message.Done. It is safe for concurrent use on non-overlapping ranges.
type Session interface {
	// Do executes a message.
	Do(m *wire.Message) (wire.Info, error)
	// TryReadAt reads from the volume if that needs no disk I/O. Otherwise done is false.
	TryReadAt(p []byte, off int64) (done bool, err error)
	// TryWriteAt writes to the volume if that is unlikely to block on the disk.
	TryWriteAt(p []byte, off int64, generation uint64) (done bool, err error)
	// Extents calls found for each hole or data extent in the range, until found returns false.
	// Holes read as zeros.
	Extents(off, n int64, found func(n int64, hole bool) bool) error
	// Hangs returns a channel that is closed when the disk stops responding.
	Hangs() <-chan struct{}
	// Close ends the session. clean means that all writes have been flushed.
	Close(clean bool) error
}

const (
	// localQueue is large enough for everything that a primary has in flight.
	localQueue = 4 * volume.MaxInFlight
	// closeTimeout is how long a closing session waits for in-flight messages.
	closeTimeout = 2 * time.Second
)

// localLink is a Link to a replica on this server that bypasses the network.
type localLink struct {
	session   Session
	queue     chan *Message
	wg        sync.WaitGroup
	once      sync.Once
	done      chan struct{}
	closing   chan struct{} // closed by Close
	abandoned atomic.Bool   // Close gave up; queued messages are failed instead of executed

	mu     sync.Mutex
	closed bool
	// Worker goroutines are started on demand. workers is their current number, and depth is the
	// maximum. load is the number of queued and in-flight messages.
	workers, depth int
	load           atomic.Int32
}

// NewLocalLink returns a Link that takes ownership of a local session.
func NewLocalLink(s Session) Link {
	l := &localLink{
		session: s, depth: volume.QueueDepth(), queue: make(chan *Message, localQueue), done: make(chan struct{}),
		closing: make(chan struct{}),
	}
	l.wg.Go(func() {
		select {
		case <-s.Hangs():
			l.end()
		case <-l.closing:
		}
	})
	return l
}

func (l *localLink) end() { l.once.Do(func() { close(l.done) }) }

func (l *localLink) Send(m *Message, now bool) {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		go m.Done(wire.Info{}, wire.ErrSessionOver) // Close may have stopped waiting
		return
	}
	if !now {
		if l.workers < min(int(l.load.Add(1)), l.depth) {
			l.workers++
			l.wg.Go(l.work)
		}
		l.queue <- m
		l.mu.Unlock()
		return
	}
	l.wg.Add(1)
	defer l.wg.Done()
	l.mu.Unlock()
	if done, err := l.try(m); done {
		l.finish(m, wire.Info{}, err)
		return
	}
	l.Send(m, false)
}

// try executes a message if it is unlikely to block on the disk. For a read that would block, the
// attempt makes the kernel start fetching the pages.
func (l *localLink) try(m *Message) (done bool, err error) {
	switch {
	case m.Verb == wire.Read && m.Snapshot == 0:
		return l.session.TryReadAt(m.Data, m.Off)
	case m.Verb == wire.Write && !m.FUA:
		return l.session.TryWriteAt(m.Data, m.Off, m.Generation)
	}
	return false, nil
}

func (l *localLink) finish(m *Message, info wire.Info, err error) {
	if errors.Is(err, wire.ErrSessionOver) {
		l.end()
	}
	m.Done(info, err)
}

func (l *localLink) Done() <-chan struct{} { return l.done }

// Close waits up to closeTimeout for in-flight requests. If the disk is still busy, the replica
// takes over those requests and lets them finish before it starts another session.
func (l *localLink) Close(clean bool) (free bool) {
	l.mu.Lock()
	if !l.closed {
		l.closed = true
		close(l.queue)
		close(l.closing)
	}
	l.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		l.wg.Wait()
		// Ignore the error: if the replica was not marked clean, that is detected when it is next
		// opened.
		_ = l.session.Close(clean)
	}()
	late := time.NewTimer(closeTimeout)
	defer late.Stop()
	select {
	case <-ended:
		return true
	case <-l.session.Hangs():
	case <-late.C:
	}
	l.abandoned.Store(true)
	return false
}

func (l *localLink) work() {
	for m := range l.queue {
		if l.abandoned.Load() {
			l.finish(m, wire.Info{}, wire.ErrSessionOver)
			continue
		}
		info, err := l.session.Do(&m.Message)
		l.load.Add(-1)
		l.finish(m, info, err)
	}
}
