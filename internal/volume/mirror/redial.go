package mirror

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// probeInterval is the time between attempts to connect to an unreachable server.
const probeInterval = 200 * time.Millisecond

// redialer connects to one server, and notices promptly when an outage ends. After a failure, one
// caller at a time probes the server while the others wait, so the cost of an outage does not grow
// with the number of volumes. The zero value is ready to use. It is safe for concurrent use.
type redialer struct {
	mu     sync.Mutex
	outage *outage // nil while the server is reachable
}

// outage is a period during which a server is unreachable.
type outage struct {
	cause error
	// prober is a semaphore that the probing caller holds.
	prober chan struct{}
	over   chan struct{}
}

// dial returns a connection that the connect callback has opened. During an outage, dial waits for
// the server until ctx is done.
func (r *redialer) dial(ctx context.Context, connect func(context.Context) (net.Conn, error)) (net.Conn, error) {
	r.mu.Lock()
	o := r.outage
	r.mu.Unlock()
	if o != nil {
		select {
		case o.prober <- struct{}{}:
			return r.probeDuring(ctx, o, connect)
		case <-o.over:
		case <-ctx.Done():
			return nil, o.cause
		}
	}
	nc, err := connect(ctx)
	if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.outage == nil {
			r.outage = &outage{cause: err, prober: make(chan struct{}, 1), over: make(chan struct{})}
		}
	}
	return nc, err
}

// probeDuring probes the server and ends the outage if it responds. The caller holds o.prober, which
// is released only if the outage continues.
func (r *redialer) probeDuring(ctx context.Context, o *outage, connect func(context.Context) (net.Conn, error)) (net.Conn, error) {
	nc, err := probe(ctx, connect)
	if nc == nil {
		<-o.prober
		return nil, cmp.Or(err, o.cause)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outage = nil
	close(o.over)
	return nc, nil
}

// probe starts an attempt to connect every probeInterval, until one succeeds or ctx is done. The
// attempts overlap, because TCP waits a second or more before it resends a lost SYN. probe returns
// the first connection, or else the last error.
func probe(ctx context.Context, connect func(context.Context) (net.Conn, error)) (first net.Conn, last error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	attempt := func() {
		nc, err := connect(ctx)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err != nil:
			last = err
		case first == nil:
			first = nc
			cancel()
		default:
			_ = nc.Close()
		}
	}
	var attempts sync.WaitGroup
	for waited := ctx.Err(); waited == nil; waited = backoff.Sleep(ctx, probeInterval) {
		attempts.Go(attempt)
	}
	attempts.Wait()
	return first, last
}
