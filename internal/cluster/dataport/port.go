package dataport

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"sync"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/cork"
)

// Port is the listener for traffic between servers. Each connection selects its protocol with ALPN.
type Port struct {
	config *tls.Config
	// allow returns the peer's server ID, or an error if the peer is not currently a server of this
	// cluster.
	allow func(context.Context, tls.ConnectionState) (serverID string, err error)
	// revoked reports whether a peer that was accepted earlier would now be rejected. The returned
	// channel is closed when the answer may have changed.
	revoked func(tls.ConnectionState) (is bool, changed <-chan struct{})
	// serve maps each ALPN protocol to its handler. A handler must close its connection, and must
	// return soon after ctx is done.
	serve map[string]Handler
	log   *slog.Logger
	// limited reports whether maxDataConnections applies to a server.
	limited     func(serverID string) bool
	connections peerlimit.Counter
	watches     watchTable
	// pending counts and limits the connections whose peer has not been authenticated yet.
	pending *peerlimit.Pending
}

// Handler serves one authenticated connection from the server with the given ID. It must close the
// connection, and return soon after ctx is canceled.
type Handler func(ctx context.Context, conn *tls.Conn, serverID string)

// Options configures a Port.
type Options struct {
	// TLS is the port's TLS configuration. It must require client certificates, and must list each
	// ALPN protocol in Handlers.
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
		revoked: func(state tls.ConnectionState) (bool, <-chan struct{}) { return revoked(o.View, state) },
		limited: func(serverID string) bool { return Limited(o.View.State(), serverID) },
	}
}

// NewStatic is like New, but admits the servers in st instead of those in o.View, and limits the
// connections of all of them.
func NewStatic(st *catalog.State, o Options) *Port {
	return &Port{
		config: o.TLS, pending: o.Pending, serve: o.Handlers, log: o.Log,
		allow:   func(_ context.Context, state tls.ConnectionState) (string, error) { return AllowServer(st, state) },
		revoked: func(tls.ConnectionState) (bool, <-chan struct{}) { return false, nil },
		limited: func(string) bool { return true },
	}
}

// run serves until ctx is done and all connections are closed.
func (d *Port) run(ctx context.Context, ln net.Listener) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer stop()
	for {
		conn, err := ln.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return nil
		case err != nil:
			d.log.Warn("data port accept failed; retrying", "err", err)
			_ = backoff.Sleep(ctx, backoff.AcceptPause)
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
		d.log.Debug("data port handshake failed", "peer", conn.RemoteAddr(), "err", err)
		_ = pending.Close()
		return
	}
	state := conn.ConnectionState()
	serverID, err := d.allow(bounded, state)
	if err != nil {
		d.log.Warn("rejected data port connection", "peer", conn.RemoteAddr(), "err", err)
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
		d.log.Warn("too many data port connections from server", "server", serverID, "limit", maxDataConnections)
		_ = conn.Close()
	}
}
