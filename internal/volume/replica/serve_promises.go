package replica

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// saveTimeout is how long a request waits for an earlier promise of the same replica to be saved.
const saveTimeout = time.Second

// ServePromises answers the promise requests that an authenticated server sends on a connection
// (wire.PromiseProtocol), until the connection ends or ctx is done. It closes the connection. It
// needs no Authorizer, because a replica makes promises only to the server that has sealed it.
// Each request is refused unless allowed returns true.
func ServePromises(ctx context.Context, nc net.Conn, store Manager, serverID string, turns *pace.Turns, allowed func() bool) error {
	defer nc.Close()
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
	defer stop()
	in := bufio.NewReader(nc)
	for {
		err := inTurn(ctx, in, turns, func() error { return servePromise(ctx, in, nc, store, serverID, allowed) })
		if errors.Is(err, io.EOF) || ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("promise connection from %s: %w", nc.RemoteAddr(), err)
		}
	}
}

// inTurn waits for input and then for a turn, in which it calls serve.
func inTurn(ctx context.Context, in *bufio.Reader, turns *pace.Turns, serve func() error) error {
	if _, err := in.Peek(1); err != nil {
		return err
	}
	end, err := turns.Await(ctx)
	if err != nil {
		return err
	}
	defer end()
	return serve()
}

// servePromise reads and answers one request.
func servePromise(ctx context.Context, in io.Reader, nc net.Conn, store Manager, serverID string, allowed func() bool) error {
	head := make([]byte, wire.HeaderSize)
	h, err := wire.ReadHeader(in, head)
	if err != nil {
		return err
	}
	if h.Verb != wire.Promise && h.Verb != wire.Ping || h.Payload > wire.MaxHello {
		return fmt.Errorf("request of type %d with a payload of %d bytes: %w", h.Verb, h.Payload, wire.ErrFrame)
	}
	payload := make([]byte, h.Payload)
	if _, err := io.ReadFull(in, payload); err != nil {
		return err
	}
	answer := &job{head: wire.Header{Verb: h.Verb, ID: h.ID}}
	if h.Verb == wire.Promise {
		g, err := wire.ParseGreeting(payload)
		if err != nil {
			return err
		}
		if allowed() {
			answer.setError(promiseTo(ctx, store, g, serverID, time.Duration(h.Base)))
		} else {
			answer.setError(fmt.Errorf("no promise to server %s: %w", serverID, ErrDenied))
		}
	}
	answer.head.Payload = uint32(len(answer.data))
	answer.head.Put(head)
	if err := nc.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	_, err = nc.Write(append(head, answer.data...))
	return err
}

func promiseTo(ctx context.Context, store Manager, g wire.Greeting, serverID string, d time.Duration) error {
	r, err := find(store, g)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	return r.Promise(ctx, g.Epoch, serverID, d)
}
