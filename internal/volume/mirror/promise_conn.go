package mirror

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// promiseClient requests promises from the replicas on one other server. All volumes share one
// connection. It carries no I/O, so requests never queue behind a slow disk, and it stays open when a
// hung disk ends the sessions. The connection closes itself when it is idle. promiseClient is safe
// for concurrent use.
type promiseClient struct {
	connect func(context.Context) (net.Conn, error)
	view    View
	redial  redialer
	// slots is a semaphore that keeps the outstanding requests within the connection's queue.
	slots chan struct{}

	mu   sync.Mutex
	last *promiseDial
}

// promiseDial is one attempt to connect. The other fields are set before done is closed.
type promiseDial struct {
	done chan struct{}
	conn *replicaConn
	err  error
}

func newPromiseClient(view View, connect func(context.Context) (net.Conn, error)) *promiseClient {
	return &promiseClient{connect: connect, view: view, slots: make(chan struct{}, localQueue/2)}
}

// promise asks the replica in the greeting for a promise. It tries twice, because the connection may
// have broken or closed itself just before the request.
func (c *promiseClient) promise(ctx context.Context, g wire.Greeting, d time.Duration) error {
	err := c.request(ctx, g, d)
	if errors.Is(err, wire.ErrSessionOver) {
		err = c.request(ctx, g, d)
	}
	return err
}

func (c *promiseClient) request(ctx context.Context, g wire.Greeting, d time.Duration) error {
	dial := c.dial()
	select {
	case <-dial.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	if dial.err != nil {
		return dial.err
	}
	select {
	case c.slots <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	answer := make(chan error, 1)
	dial.conn.Send(&Message{Message: wire.PromiseMessage(g, d), Done: func(_ wire.Info, err error) {
		<-c.slots
		answer <- err
	}}, false)
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// dial returns the current attempt to connect, or starts another if that attempt or its connection
// has failed. An attempt has its own timeout, so that it also completes if every caller has a
// shorter one.
func (c *promiseClient) dial() *promiseDial {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last != nil && !c.last.failed() {
		return c.last
	}
	dial := &promiseDial{done: make(chan struct{})}
	c.last = dial
	go func() {
		defer close(dial.done)
		ctx, cancel := context.WithTimeout(context.Background(), c.view.Timeout(dialTimeout))
		defer cancel()
		var nc net.Conn
		if nc, dial.err = c.redial.dial(ctx, c.connect); dial.err == nil {
			dial.conn = wrapConn(nc, 0)
			dial.conn.closeWhenIdle = true
			dial.conn.start()
		}
	}()
	return dial
}

func (d *promiseDial) failed() bool {
	return chans.IsClosed(d.done) && (d.err != nil || chans.IsClosed(d.conn.done))
}
