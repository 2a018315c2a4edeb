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

// This file: a server's data address, on a link of its own beside the ordinary one.

const (
	// linkTimeout is how long a data address may take to answer, and silentFor how
	// long one that did not is left alone: each new connection would wait for it.
	linkTimeout = 500 * time.Millisecond
	silentFor   = 10 * time.Second
)

// dataLinks chooses by which address a server's data port is reached. Safe for
// concurrent use.
type dataLinks struct {
	now func() time.Time

	mu sync.Mutex
	// silent has the data addresses that did not answer, and until when that counts.
	silent map[string]time.Time
}

// connect connects by the data address if there is one that answers, else by the
// ordinary one.
func (l *dataLinks) connect(ctx context.Context, s *argonv1.Server, dial func(address string, timeout time.Duration) (*tls.Conn, error)) (*tls.Conn, error) {
	link := s.GetDataAddress()
	if link == "" || l.isSilent(link) {
		return dial(s.GetAddress(), HandshakeTimeout)
	}
	conn, err := dial(link, linkTimeout)
	if err == nil {
		return conn, nil
	}
	refused := errors.Is(err, syscall.ECONNREFUSED) // which takes no time
	if !refused && ctx.Err() == nil {
		l.note(link)
	}
	conn, err = dial(s.GetAddress(), HandshakeTimeout)
	if err != nil || !refused {
		return conn, err
	}
	// A server that starts lets nobody in before it listens at both (dataport.Port.Serve).
	better, err := dial(link, linkTimeout)
	if err != nil {
		return conn, nil
	}
	_ = conn.Close()
	return better, nil
}

func (l *dataLinks) isSilent(address string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.now().Before(l.silent[address])
}

func (l *dataLinks) note(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.silent == nil {
		l.silent = map[string]time.Time{}
	}
	l.silent[address] = l.now().Add(silentFor)
}
