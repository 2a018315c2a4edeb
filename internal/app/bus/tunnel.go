package bus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/argon-cluster/argon/internal/host/chans"
)

// This file carries a NATS connection to a broker on another server. Each connection has its own tunnel, so that a stalled
// connection delays no other.

// ALPN identifies a tunnel on the data port. A header names the Client, and the NATS protocol follows.
const ALPN = "argon-nats/2"

const (
	maxHeaderBytes = 512
	headerTimeout  = 10 * time.Second
)

// Authorizer reports whether this server may serve a client for the server at the other end of a tunnel. The returned channel
// is closed when the result may have changed.
type Authorizer func(context.Context, Client) (allowed bool, changed <-chan struct{})

func (r *Router) openTunnel(ctx context.Context, serverID string, client Client) (net.Conn, error) {
	tunnel, err := r.o.Dial(ctx, serverID)
	if err != nil {
		return nil, err
	}
	if err := writeHeader(tunnel, client); err != nil {
		return nil, errors.Join(err, tunnel.Close())
	}
	return tunnel, nil
}

// ServeTunnel serves one tunnel from another server for as long as it is authorized, and closes it.
func (r *Router) ServeTunnel(ctx context.Context, conn net.Conn, authorize Authorizer) error {
	defer conn.Close()
	client, err := readHeader(ctx, conn)
	if err != nil {
		return err
	}
	ctx, stop := chans.While(ctx, func(ctx context.Context) (bool, <-chan struct{}) { return authorize(ctx, client) })
	defer stop()
	if ctx.Err() != nil {
		return refuse(conn, errors.New("this server does not serve the NATS account for the server of the instance"))
	}
	return r.connect(ctx, conn, client)
}

// writeHeader sends a Client as a line of JSON.
func writeHeader(to io.Writer, client Client) error { return json.NewEncoder(to).Encode(client) }

// readHeader reads the output of writeHeader, and nothing after it.
func readHeader(ctx context.Context, conn net.Conn) (client Client, err error) {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var line []byte
	for b := make([]byte, 1); len(line) < maxHeaderBytes; line = append(line, b[0]) {
		if _, err := io.ReadFull(conn, b); err != nil {
			return client, fmt.Errorf("read the header of a NATS connection: %w", err)
		}
		if b[0] == '\n' {
			err := json.Unmarshal(line, &client)
			return client, err
		}
	}
	return client, errors.New("the header of a NATS connection is too long")
}

// refuse reports err to a NATS client and returns it.
func refuse(conn net.Conn, err error) error {
	_ = conn.SetWriteDeadline(time.Now().Add(time.Second))
	_, _ = fmt.Fprintf(conn, "-ERR '%v'\r\n", err) // the connection is closed either way
	return err
}
