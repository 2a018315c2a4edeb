package bus

import (
	"bufio"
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

// This file implements the sockets that a server provides to its local buses.

const (
	// LinkName is the name of the socket through which a bus connects to the NATS mesh. It is in
	// the same directory as SocketName. Because nats-server supports only TCP, LinkPort on the
	// bus's 127.0.0.1 is forwarded to this socket.
	LinkName = "link.sock"
	LinkPort = 14223
	// AccountsName is the socket from which a bus reads the account list.
	AccountsName = "names.sock"
	// DefaultName is the bus used by clients that name no domain.
	DefaultName = "default"
)

// uncompressed disables compression on the leaf node connections between a bus and its server,
// because that traffic never leaves the host.
var uncompressed = server.CompressionOpts{Mode: server.CompressionOff}

// routeToDefaultBus adds subject mappings so that a JetStream request goes to the default bus
// unless the request names a JetStream domain.
func routeToDefaultBus(c *jwt.AccountClaims) {
	api := "$JS." + DefaultName + ".API."
	for from, to := range map[jwt.Subject]string{"$JS.API.>": ">", "$KV.>": "$KV.>", "$OBJ.>": "$OBJ.>"} {
		c.AddMapping(from, jwt.WeightedMapping{Subject: jwt.Subject(api + to)})
	}
}

// ServeLinks accepts a bus's leaf node connections and relays them to this server's nats-server,
// until ctx is done. The bus may connect as any NATS account. ServeLinks closes the listener.
func (m *Mesh) ServeLinks(ctx context.Context, ln net.Listener) error {
	return m.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		_, leafs, err := m.start(ctx)
		if err != nil {
			return m.unavailable(ctx, err)
		}
		leaf, err := new(net.Dialer).DialContext(ctx, "tcp", leafs)
		if err != nil {
			return fmt.Errorf("connect a message bus to the nats-server: %w", err)
		}
		return m.relayLink(ctx, conn, leaf)
	})
}

// relayLink relays one account's leaf node connection between a bus and this server's nats-server.
// It closes the connection if the bus falls too far behind. The bus then reconnects, and the
// messages sent in between are lost and never acknowledged.
func (m *Mesh) relayLink(ctx context.Context, bus, leaf net.Conn) error {
	var filling sync.WaitGroup
	defer filling.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	input := newBacklog(maxInputBacklog)
	filling.Go(func() {
		defer cancel()
		if err := input.fill(leaf); errors.Is(err, errBacklogFull) {
			m.Log.Warn("an app sent messages faster than a bus stored them; resetting its link", "limit", maxInputBacklog)
		}
	})
	upstream := struct {
		io.Reader
		io.WriteCloser
	}{input, leaf}
	return relay(ctx, bus, upstream, m.asLeaf, func(to io.Writer, from *bufio.Reader) error {
		_, err := from.WriteTo(to) // The bus has filtered its output (see outputFilter).
		return err
	})
}

// ServeAccounts streams the account list to a bus until ctx is done, and closes the listener. The
// follow callback must yield the full list initially and after each change, until its context is
// done.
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
