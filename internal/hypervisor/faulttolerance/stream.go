package faulttolerance

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
)

const (
	// maxQueuedBytes limits the messages that wait for the connection. A sender blocks beyond it, which throttles the guest.
	maxQueuedBytes = 32 << 20
	// A standby must keep up with a link of minRate bytes per second and a round trip of maxRoundTrip. Without that rule, a hostile
	// one could stall the guest for ever, by acknowledging one message at a time.
	minRate, maxRoundTrip = 1 << 20, 200 * time.Millisecond
)

// permit is closed when an effect of the guest may happen.
type permit chan struct{}

// stream is the primary's end of the connection. It drives a commit.Primary, and is safe for concurrent use.
type stream struct {
	conn net.Conn
	// timeout is how long the standby may be silent while it owes an acknowledgement.
	timeout time.Duration
	// protected is closed once the standby is valid, and failed once the stream has ended.
	protected, failed chan struct{}

	mu sync.Mutex
	// changed is signaled when queue or err changes.
	changed   sync.Cond
	core      commit.Primary[permit]
	queue     []byte
	sentBytes uint64
	err       error
	// credit is how long the standby may still keep effects waiting, as of charged. earned is the part since the last Commit.
	credit, earned time.Duration
	charged        time.Time
}

func newStream(conn net.Conn, timeout time.Duration) *stream {
	s := &stream{conn: conn, timeout: timeout, credit: timeout, protected: make(chan struct{}), failed: make(chan struct{})}
	s.changed.L = &s.mu
	return s
}

// send copies a message to the queue. It does nothing once the stream has ended.
func (s *stream) send(m commit.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.queue) >= maxQueuedBytes && s.err == nil {
		s.changed.Wait()
	}
	if s.core.Send(m) {
		s.queue = appendMessage(s.queue, m)
		s.addCredit(m)
		s.changed.Broadcast()
	}
}

// addCredit grants the time that a message may take. It must be called with mu held.
func (s *stream) addCredit(m commit.Message) {
	transfer := time.Duration(m.Cost()) * time.Second / minRate
	s.credit, s.earned = s.credit+transfer, s.earned+transfer
	if m.Kind == commit.Commit { // The previous checkpoint has been acknowledged, so its unused credit lapses.
		s.credit, s.earned = min(s.credit, s.timeout+s.earned)+maxRoundTrip, 0
	}
}

// hold passes a new permit to a method of the core, and returns the permit.
func (s *stream) hold(method func(*commit.Primary[permit], permit) []permit) permit {
	s.mu.Lock()
	defer s.mu.Unlock()
	p, waiting := make(permit), s.core.Waiting()
	if grant(method(&s.core, p)); !waiting {
		s.charged = time.Now()
		s.restartTimeout()
	}
	return p
}

func grant(permits []permit) {
	for _, p := range permits {
		close(p)
	}
}

// await returns nil once the permit is granted.
func (p permit) await(ctx context.Context) error {
	select {
	case <-p:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// restartTimeout must be called with mu held.
func (s *stream) restartTimeout() {
	var deadline time.Time
	if s.core.Waiting() {
		deadline = time.Now().Add(min(s.timeout, s.credit))
	}
	_ = s.conn.SetReadDeadline(deadline) // It fails only on a closed connection.
}

// fail ends the stream, unless it has ended.
func (s *stream) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return
	}
	s.err, s.queue = err, nil
	grant(s.core.Fail())
	close(s.failed)
	s.changed.Broadcast()
}

// write transmits the queue until the stream ends.
func (s *stream) write() {
	for batch := s.nextBatch(nil); batch != nil; batch = s.nextBatch(batch) {
		for rest := batch; len(rest) > 0; rest = rest[min(len(rest), commit.MaxLen):] {
			_ = s.conn.SetWriteDeadline(time.Now().Add(s.timeout))
			if _, err := s.conn.Write(rest[:min(len(rest), commit.MaxLen)]); err != nil {
				s.fail(s.explain(err))
				return
			}
		}
	}
}

// nextBatch exchanges the previous batch for the queue. It returns nil once the stream has ended.
func (s *stream) nextBatch(previous []byte) (batch []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sentBytes += uint64(len(previous))
	for len(s.queue) == 0 && s.err == nil {
		s.changed.Wait()
	}
	if s.err == nil {
		batch, s.queue = s.queue, previous[:0]
		s.changed.Broadcast()
	}
	return batch
}

// read receives acknowledgements until the stream ends.
func (s *stream) read() {
	for {
		var count uint64
		if err := binary.Read(s.conn, binary.BigEndian, &count); err != nil {
			s.fail(s.explain(err))
			return
		}
		if err := s.acknowledge(count); err != nil {
			s.fail(err)
			return
		}
	}
}

func (s *stream) acknowledge(count uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := time.Now(); s.core.Waiting() {
		s.credit, s.charged = s.credit-now.Sub(s.charged), now
	}
	was := s.core.Protected()
	permits, err := s.core.Acknowledge(count)
	grant(permits)
	if s.restartTimeout(); s.core.Protected() && !was {
		close(s.protected)
	}
	return err
}

func (s *stream) explain(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("the standby is unresponsive or too slow: it has fallen behind by %v", s.timeout)
	}
	return fmt.Errorf("the connection to the standby was lost: %w", err)
}

// observe reports whether the guest may continue alone.
func (s *stream) observe(r commit.Record) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	grant(s.core.Observe(r))
	return s.core.Alone()
}
