package bus

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net"

	"github.com/nats-io/nats-server/v2/server"
)

// This file implements the sockets that a server provides to its local buses.

const (
	// LinkName is the name of the socket through which a bus connects to its broker. It is in
	// the same directory as SocketName. Because nats-server supports only TCP, LinkPort on the
	// bus's 127.0.0.1 is forwarded to this socket.
	LinkName = "link.sock"
	LinkPort = 14223
	// AccountsName is the socket from which a bus reads the account list.
	AccountsName = "names.sock"
	// DefaultName is the bus used by clients that name no domain.
	DefaultName = "default"
)

// uncompressed disables compression on the leaf node connections between a bus and a broker,
// because the gate between them parses the traffic.
var uncompressed = server.CompressionOpts{Mode: server.CompressionOff}

// ServeLinks carries a bus's leaf node connections to the broker of its project, until ctx is done. Each connection starts with a
// header, which may name any NATS account of that project. ServeLinks closes the listener.
func (r *Router) ServeLinks(ctx context.Context, ln net.Listener, project string) error {
	return r.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		client, err := readHeader(ctx, conn)
		if err != nil {
			return err
		}
		if client.Project() != project {
			return fmt.Errorf("account %q is not in the project of the bus", client.Account)
		}
		return r.route(ctx, conn, client)
	})
}

// ServeAccounts streams the account list to a bus until ctx is done, and closes the listener. The
// follow callback must yield the full list initially and after each change, until its context is
// done.
func (r *Router) ServeAccounts(ctx context.Context, ln net.Listener, follow func(context.Context) iter.Seq[[]string]) error {
	return r.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		to := json.NewEncoder(conn)
		for accounts := range follow(ctx) {
			if err := to.Encode(accounts); err != nil {
				return err
			}
		}
		return nil
	})
}
