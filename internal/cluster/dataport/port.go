package dataport

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/cork"
)

// Port is the listener for traffic between servers: each connection names
// its protocol by ALPN.
type Port struct {
	config *tls.Config
	// allow refuses who is not a server of this cluster any more. It returns
	// the peer's server id.
	allow func(context.Context, tls.ConnectionState) (serverID string, err error)
	// barred reports whether a peer that was let in would not be any more, and when to ask again.
	barred func(tls.ConnectionState) (is bool, changed <-chan struct{})
	// serve has one function per protocol. Each owns its connection, closes
	// it, and returns soon after ctx ended.
	serve map[string]Handler
	log   *slog.Logger
	// limited reports whether maxDataConnections applies to a server.
	limited     func(serverID string) bool
	connections peerlimit.Counter
	// pending counts a connection until allow has accepted its peer.
	pending *peerlimit.Pending
}

// Handler serves one authenticated connection from the server with the given ID. It must close the
// connection, and return soon after ctx is canceled.
type Handler func(ctx context.Context, conn *tls.Conn, serverID string)

// Options configures a Port.
type Options struct {
	// TLS must require client certificates and list the protocols of Handlers.
	TLS *tls.Config
	// View is used to check that a peer is a member of the cluster.
	View *catalog.View
	// Pending limits the connections that are not authenticated yet.
	Pending *peerlimit.Pending
	// Handlers maps each ALPN protocol to its handler.
	Handlers map[string]Handler
	Log      *slog.Logger
}

// New returns a Port. Call Serve to accept connections.
func New(o Options) *Port {
	return &Port{
		config: o.TLS, pending: o.Pending, serve: o.Handlers, log: o.Log,
		allow:   func(ctx context.Context, state tls.ConnectionState) (string, error) { return allow(ctx, o.View, state) },
		barred:  func(state tls.ConnectionState) (bool, <-chan struct{}) { return barred(o.View, state) },
		limited: func(serverID string) bool { return Limited(o.View.State(), serverID) },
	}
}

// run serves until ctx ends and all connections are closed.
func (d *Port) run(ctx context.Context, ln net.Listener) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer stop()
	for {
		conn, err := ln.Accept()
		switch {
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return nil
		case err != nil:
			d.log.Warn("the data port accepts nothing for a moment", "err", err)
			select {
			case <-time.After(100 * time.Millisecond): // too many open files
			case <-ctx.Done():
			}
			continue
		}
		pending := d.pending.Track(conn)
		conns.Go(func() { d.dispatch(ctx, pending) })
	}
}

func (d *Port) dispatch(ctx context.Context, pending *peerlimit.PendingConn) {
	corked := cork.NewDeferred(pending.Conn, pending)
	conn := tls.Server(corked, d.config)
	bounded, cancel := context.WithTimeout(ctx, peer.HandshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(bounded); err != nil {
		d.log.Debug("a connection to the data port failed", "peer", conn.RemoteAddr(), "err", err)
		_ = pending.Close()
		return
	}
	state := conn.ConnectionState()
	serverID, err := d.allow(bounded, state)
	if err != nil {
		d.log.Warn("a connection to the data port was refused", "peer", conn.RemoteAddr(), "err", err)
		_, _ = conn.Close(), pending.Close()
		return
	}
	pending.Authenticated()
	corked.ReadAhead()
	serve := d.serve[state.NegotiatedProtocol]
	if serve == nil {
		_ = conn.Close()
		return
	}
	served := d.withinLimit(serverID, func() {
		d.whileAllowed(ctx, state, func(ctx context.Context) { serve(ctx, conn, serverID) })
	})
	if !served {
		d.log.Warn("a server has too many connections to the data port", "server", serverID, "limit", maxDataConnections)
		_ = conn.Close()
	}
}

// whileAllowed ends what is served to a server when that is removed: one that was broken into does
// not hang up by itself.
func (d *Port) whileAllowed(ctx context.Context, state tls.ConnectionState, serve func(context.Context)) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		for is, changed := d.barred(state); !is; is, changed = d.barred(state) {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
		cancel()
	})
	serve(ctx)
}
