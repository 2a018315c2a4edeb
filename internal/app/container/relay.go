package container

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/nofollow"
	"github.com/argon-cluster/argon/internal/host/splice"
)

// This file connects a container to the daemon's sockets. A container must not connect to them directly, because it could send
// a file descriptor whose last close blocks. The kernel would close it on a thread of the daemon, which not even SIGKILL would end.

// relay is the listener for one Relay.
type relay struct {
	net.Listener
	socket string
}

// openRelays opens all listeners, so that they are ready when the main process starts.
func openRelays(wanted []Relay) (list []relay, err error) {
	for _, r := range wanted {
		l, err := r.listen()
		if err != nil {
			for _, r := range list {
				_ = r.Close()
			}
			return nil, fmt.Errorf("listen for a forwarded socket: %w", err)
		}
		list = append(list, relay{l, r.Socket})
	}
	return list, nil
}

func (r Relay) listen() (net.Listener, error) {
	if r.Path != "" {
		return nofollow.Listen(r.Path)
	}
	return net.Listen("tcp4", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(r.Port))))
}

// serve forwards connections to the socket until ctx is done. Connections are closed if the socket
// has no listener, for example during a daemon restart.
func (r relay) serve(ctx context.Context) {
	defer context.AfterFunc(ctx, func() { _ = r.Close() })()
	var all sync.WaitGroup
	defer all.Wait()
	for {
		conn, err := backoff.Accept(r.Accept)
		if err != nil {
			return
		}
		all.Go(func() { r.forward(ctx, conn) })
	}
}

func (r relay) forward(ctx context.Context, conn net.Conn) {
	host, err := nofollow.Dial(ctx, r.socket)
	if err != nil {
		_ = conn.Close()
		return
	}
	splice.Join(ctx, conn, host)
}
