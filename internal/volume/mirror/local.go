package mirror

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Session is a sealed session with a replica on this server. Its errors are those
// of Message.Done. Safe for concurrent use on ranges that do not overlap.
type Session interface {
	// Do carries out a message.
	Do(m *wire.Message) (wire.Info, error)
	// TryReadAt reads the volume, but only if that does not wait for the disk;
	// otherwise done is false.
	TryReadAt(p []byte, off int64) (done bool, err error)
	// TryWriteAt writes it, but only if that most likely does not.
	TryWriteAt(p []byte, off int64, generation uint64) (done bool, err error)
	// Extents calls found for each stretch of the range, hole or data, until
	// that returns false. Holes read as zeros.
	Extents(off, n int64, found func(n int64, hole bool) bool) error
	// Hangs is closed when the disk answers nothing any more.
	Hangs() <-chan struct{}
	// Close ends it; clean: everything was flushed.
	Close(clean bool) error
}

const (
	// localQueue has room for everything that a holder has in flight.
	localQueue = 4 * volume.MaxInFlight
	// closeTime is how long a session that ends waits for what is under way.
	closeTime = 2 * time.Second
)

// localLink is a Link to a replica on this server, without a network.
type localLink struct {
	session Session
	queue   chan *Message
	wg      sync.WaitGroup
	once    sync.Once
	done    chan struct{}
	over    chan struct{} // closed by Close
	left    atomic.Bool   // nobody waits for what it has not begun

	mu     sync.Mutex
	closed bool
	// workers are started as the messages that are queued or under way, load, come to need them, up to depth.
	workers, depth int
	load           atomic.Int32
}

// NewLocalLink makes a Link of a session on this server, which it owns.
func NewLocalLink(s Session) Link {
	l := &localLink{session: s, depth: volume.Depth(), queue: make(chan *Message, localQueue), done: make(chan struct{}), over: make(chan struct{})}
	l.wg.Go(func() {
		select {
		case <-s.Hangs():
			l.end()
		case <-l.over:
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

// try carries out what most likely does not wait for the disk. Of a read that would, the kernel has begun to fetch
// the pages then.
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

// Close waits for a disk for a while only. What is under way there then is the
// replica's, which lets it end before it begins another session.
func (l *localLink) Close(clean bool) (free bool) {
	l.mu.Lock()
	if !l.closed {
		l.closed = true
		close(l.queue)
		close(l.over)
	}
	l.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		l.wg.Wait()
		// What Close cannot make clean, the next opening finds out.
		_ = l.session.Close(clean)
	}()
	late := time.NewTimer(closeTime)
	defer late.Stop()
	select {
	case <-ended:
		return true
	case <-l.session.Hangs():
	case <-late.C:
	}
	l.left.Store(true)
	return false
}

func (l *localLink) work() {
	for m := range l.queue {
		if l.left.Load() {
			l.finish(m, wire.Info{}, wire.ErrSessionOver)
			continue
		}
		info, err := l.session.Do(&m.Message)
		l.load.Add(-1)
		l.finish(m, info, err)
	}
}
