package bus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"sync"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
)

// This file: what a server has for the buses on it.

const (
	// LinkName is the socket by which a bus is connected with the servers, beside SocketName, and
	// LinkPort what leads there of the bus's 127.0.0.1: nats-server knows ports only.
	LinkName = "link.sock"
	LinkPort = 14223
	// AccountsName is the socket at which a bus hears which accounts there are.
	AccountsName = "names.sock"
	// Standard is the bus that a client means which names none.
	Standard = "default"
)

// uncompressed: it never leaves the host.
var uncompressed = server.CompressionOpts{Mode: server.CompressionOff}

// useStandard leads what a client asks of JetStream, and names no domain, to the standard bus.
func useStandard(c *jwt.AccountClaims) {
	api := "$JS." + Standard + ".API."
	for from, to := range map[jwt.Subject]string{"$JS.API.>": ">", "$KV.>": "$KV.>", "$OBJ.>": "$OBJ.>"} {
		c.AddMapping(from, jwt.WeightedMapping{Subject: jwt.Subject(api + to)})
	}
}

// ServeLinks connects a bus with the servers until ctx ends, in each account that it asks for,
// and closes the listener.
func (m *Mesh) ServeLinks(ctx context.Context, ln net.Listener) error {
	return m.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		_, leafs, err := m.start(ctx)
		if err != nil {
			return m.unavailable(ctx, err)
		}
		leaf, err := new(net.Dialer).DialContext(ctx, "tcp", leafs)
		if err != nil {
			return fmt.Errorf("connect a bus to the nats-server: %w", err)
		}
		return m.relayLink(ctx, conn, leaf)
	})
}

// relayLink relays one account's link. It closes the link if the bus falls too far behind; the bus
// then reconnects, and the messages in between are lost without an acknowledgement.
func (m *Mesh) relayLink(ctx context.Context, bus, leaf net.Conn) error {
	var filling sync.WaitGroup
	defer filling.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	input := newBacklog(maxInputBacklog)
	filling.Go(func() {
		defer cancel()
		if err := input.fill(leaf); errors.Is(err, errBacklogFull) {
			m.Log.Warn("a program sent messages faster than a bus stored them; resetting its link", "limit", maxInputBacklog)
		}
	})
	upstream := struct {
		io.Reader
		io.WriteCloser
	}{input, leaf}
	return relay(ctx, bus, upstream, m.asLeaf)
}

// ServeAccounts tells a bus which accounts there are until ctx ends, and closes the listener.
// follow has all of them, and again each time that they are others, until its ctx ends.
func (m *Mesh) ServeAccounts(ctx context.Context, ln net.Listener, follow func(context.Context) iter.Seq[[]string]) error {
	return m.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		to := json.NewEncoder(conn)
		for accounts := range follow(ctx) {
			if err := to.Encode(accounts); err != nil {
				return err
			}
		}
		return nil
	})
}
