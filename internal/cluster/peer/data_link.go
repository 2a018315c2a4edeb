package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"syscall"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file chooses between a server's main address and its data address, which is on a dedicated
// link.

const (
	// linkTimeout is the connect timeout for a data address. linkBackoff is how long an
	// unresponsive data address is skipped, so that new connections do not all wait for it.
	linkTimeout = 500 * time.Millisecond
	linkBackoff = 10 * time.Second
)

// dataLinks chooses the address at which to dial a server's data port. It is safe for concurrent
// use.
type dataLinks struct {
	now func() time.Time

	mu sync.Mutex
	// skipUntil maps each unresponsive data address to the time until which it is skipped.
	skipUntil map[string]time.Time
}

// connect dials the server's data address if it has one that responds, and its main address
// otherwise.
func (l *dataLinks) connect(ctx context.Context, s *argonv1.Server, dial func(address string, timeout time.Duration) (*tls.Conn, error)) (*tls.Conn, error) {
	link := s.GetDataAddress()
	if link == "" || l.inBackoff(link) {
		return dial(s.GetAddress(), HandshakeTimeout)
	}
	conn, err := dial(link, linkTimeout)
	if err == nil {
		return conn, nil
	}
	refused := errors.Is(err, syscall.ECONNREFUSED) // A refusal is immediate, so it needs no backoff.
	if !refused && ctx.Err() == nil {
		l.markUnresponsive(link)
	}
	conn, err = dial(s.GetAddress(), HandshakeTimeout)
	if err != nil || !refused {
		return conn, err
	}
	// Try the data address again, because the first attempt might have been refused only because
	// the server was still starting. A server accepts no connection until it listens on both its
	// main address and its data address (see dataport.Port.Serve), so it must be listening on both
	// by now.
	better, err := dial(link, linkTimeout)
	if err != nil {
		return conn, nil
	}
	_ = conn.Close()
	return better, nil
}

func (l *dataLinks) inBackoff(address string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.now().Before(l.skipUntil[address])
}

func (l *dataLinks) markUnresponsive(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.skipUntil == nil {
		l.skipUntil = map[string]time.Time{}
	}
	l.skipUntil[address] = l.now().Add(linkBackoff)
}
