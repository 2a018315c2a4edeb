package bus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
)

const (
	// SocketName is the name of the NATS socket in an instance, next to the services socket.
	SocketName = "nats.sock"
	// LocalPort is the port on an instance's 127.0.0.1 that is forwarded to SocketName.
	LocalPort = 14222

	// warnInterval is the minimum interval between warnings that clients can trigger.
	warnInterval = time.Minute
)

// RouterOptions configures a Router.
type RouterOptions struct {
	ServerID string
	// Locate returns the ID of the server that runs a project's broker, and a channel that is closed when the result may have
	// changed. All servers must agree on the result once their views of the catalog are current.
	Locate func(project string) (serverID string, changed <-chan struct{})
	// Dial opens a connection that the given server passes to ServeTunnel.
	Dial func(ctx context.Context, serverID string) (net.Conn, error)
	// RunBroker runs a broker until it fails or ctx ends. See SpawnBroker.
	RunBroker BrokerFunc
	Log       *slog.Logger
}

// Router connects the containers of this server to their brokers, and runs the brokers that belong on this server.
// It is safe for concurrent use.
type Router struct {
	o       RouterOptions
	brokers brokerTable
	// connections counts the connections of each container.
	connections peerlimit.Counter
	// warned is the Unix time at which Router.unavailable last logged a warning.
	warned atomic.Int64
}

// NewRouter returns a Router that runs no broker yet. The caller must call Close.
func NewRouter(o RouterOptions) *Router {
	return &Router{o: o, brokers: brokerTable{run: o.RunBroker, log: o.Log, byProject: map[string]*runningBroker{}}}
}

// Close stops the brokers. Call it after all Serve methods have returned.
func (r *Router) Close() { r.brokers.close() }

// Client identifies one end of a NATS connection.
type Client struct {
	// InstanceID is the ID of a container's record. All connections with the same InstanceID share one set of limits.
	InstanceID string `json:"instance_id,omitempty"`
	// Account is the only account in which the client can publish and subscribe. The accounts of a project other than
	// the default one start with the project and a slash.
	Account string `json:"account"`
	// Link is set if the client is a bus, which connects as a leaf node.
	Link bool `json:"link,omitempty"`
}

// Project returns the project of the client's account, or "" for the default project.
func (c Client) Project() string {
	if project, _, ok := strings.Cut(c.Account, "/"); ok {
		return project
	}
	return ""
}

// Serve serves a container's socket until ctx ends, and closes the listener.
func (r *Router) Serve(ctx context.Context, ln net.Listener, client Client) error {
	return r.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		if !r.connections.Acquire(client.InstanceID, 1, MaxConnections) {
			return refuse(conn, errTooManyConnections)
		}
		defer r.connections.Release(client.InstanceID, 1)
		return r.route(ctx, conn, client)
	})
}

// route carries a local connection to its broker. It closes the connection when the broker moves, so that the client reconnects.
func (r *Router) route(ctx context.Context, conn net.Conn, client Client) error {
	serverID, _ := r.o.Locate(client.Project())
	ctx, stop := chans.While(ctx, func(context.Context) (bool, <-chan struct{}) {
		current, changed := r.o.Locate(client.Project())
		return current == serverID, changed
	})
	defer stop()
	if serverID == r.o.ServerID {
		return r.connect(ctx, conn, client)
	}
	tunnel, err := r.openTunnel(ctx, serverID, client)
	if err != nil {
		return r.unavailable(ctx, fmt.Errorf("open a tunnel to the message broker: %w", err))
	}
	return join(ctx, conn, tunnel)
}

// connect carries a connection to a broker on this server.
func (r *Router) connect(ctx context.Context, conn net.Conn, client Client) error {
	broker, release, err := r.brokers.open(ctx, client)
	if err != nil {
		return r.unavailable(ctx, fmt.Errorf("connect to the message broker: %w", err))
	}
	defer release()
	return join(ctx, conn, broker)
}

// join is splice without any changes to the client's input.
func join(ctx context.Context, client, upstream net.Conn) error {
	return splice(ctx, client, upstream, func() error {
		_, err := io.Copy(upstream, client)
		return err
	})
}

// unavailable logs a failure that is not the client's fault, and returns err.
func (r *Router) unavailable(ctx context.Context, err error) error {
	now, last := time.Now(), r.warned.Load()
	if ctx.Err() == nil && now.Sub(time.Unix(last, 0)) >= warnInterval && r.warned.CompareAndSwap(last, now.Unix()) {
		r.o.Log.Warn("messaging is unavailable to apps on this server", "err", err)
	}
	return err
}

// serve accepts connections until ctx is done.
func (r *Router) serve(ctx context.Context, ln net.Listener, handle func(context.Context, net.Conn) error) error {
	var connections sync.WaitGroup
	defer connections.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	defer ln.Close()
	for {
		conn, err := ln.Accept()
		if ctx.Err() != nil {
			if err == nil {
				_ = conn.Close()
			}
			return nil
		}
		if errors.Is(err, net.ErrClosed) {
			return fmt.Errorf("accept NATS connections: %w", err)
		}
		if err != nil { // out of file descriptors, for example
			_ = r.unavailable(ctx, err)
			_ = backoff.Sleep(ctx, backoff.AcceptPause)
			continue
		}
		connections.Go(func() {
			defer conn.Close()
			if err := handle(ctx, conn); err != nil && ctx.Err() == nil {
				r.o.Log.Debug("app messaging connection closed", "at", ln.Addr(), "err", err)
			}
		})
	}
}
