package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"sync"
	"syscall"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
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
	// failed is multipath.Monitor.Failed.
	failed func(address, other string) bool

	mu sync.Mutex
	// skipUntil maps each unresponsive data address to the time until which it is skipped.
	skipUntil map[string]time.Time
}

// connect dials the server's data address if it has one that responds, and its main address
// otherwise.
func (l *dataLinks) connect(
	ctx context.Context, s *argonv1.Server, dial func(address string, timeout time.Duration) (*tls.Conn, error),
) (*tls.Conn, error) {
	link := s.GetDataAddress()
	if link == "" {
		return dial(s.GetAddress(), HandshakeTimeout)
	}
	if l.prefersMain(s) {
		// If the main address is silent too, the data address may have recovered in the meantime.
		if conn, err := dial(s.GetAddress(), linkTimeout); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			return conn, err
		}
	}
	conn, err := dial(link, linkTimeout)
	if err == nil {
		l.markResponsive(link)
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
	// The data address refused the connection, but the main address has just accepted one. The
	// server may still have been starting during the first attempt, so try the data address again.
	// The server must be listening there by now, because it accepts no connection until it listens
	// on both addresses (see dataport.Port.Serve).
	better, err := dial(link, linkTimeout)
	if err != nil {
		return conn, nil
	}
	_ = conn.Close()
	return better, nil
}

// prefersMain reports whether a server's data address has failed recently, and its main address has
// not.
func (l *dataLinks) prefersMain(s *argonv1.Server) bool {
	main, data := multipath.HostPort(s.GetAddress(), s.GetDataPort()), multipath.HostPort(s.GetDataAddress(), s.GetDataPort())
	return !l.failed(main, data) && (l.failed(data, main) || l.inBackoff(s.GetDataAddress()))
}

func (l *dataLinks) markResponsive(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.skipUntil, address)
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
