package network

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// backendWait is how long a new connection waits for a backend that is starting.
	backendWait = 5 * time.Second
	// backendRetryInterval is the pause for each backend that a connection has tried, since each attempt can cost a TLS handshake.
	backendRetryInterval = 100 * time.Millisecond
)

// awaitBackend is like dialBackend, but retries for up to backendWait if a backend is starting.
func (l *listener) awaitBackend(ctx context.Context, client net.Addr) (_ context.Context, guest net.Conn, end func()) {
	// An instance without a health check stops counting as starting just before it listens, so a
	// connection that has begun to wait keeps waiting.
	wait, deadline := l.anyStarting(), time.Now().Add(backendWait)
	for {
		connCtx, guest, end := l.dialBackend(ctx, client)
		if guest != nil {
			return connCtx, guest, end
		}
		if wait = wait || l.anyStarting(); !wait || !time.Now().Before(deadline) {
			return nil, nil, nil
		}
		if backoff.Sleep(ctx, min(l.retryPause(), time.Until(deadline))) != nil {
			return nil, nil, nil
		}
	}
}

func (l *listener) anyStarting() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.pubs, func(p Publication) bool { return p.Starting })
}

func (l *listener) retryPause() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Duration(len(l.pubs)) * backendRetryInterval
}
