package bus

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// keptClosedClients is the number of closed connections whose subscriptions nats-server keeps for monitoring. Zero would
// select its default of 10,000, which can take gigabytes.
const keptClosedClients = 1

const (
	// Port is the TCP port for mesh routes between servers.
	Port = 7446
	// SocketName is the name of the NATS socket in an instance, next to the services socket.
	SocketName = "nats.sock"
	// LocalPort is the port on an instance's 127.0.0.1 that is forwarded to SocketName.
	LocalPort = 14222

	startTimeout = 10 * time.Second
	// relayBuffer is the read buffer of a connection, and the maximum length of its CONNECT line.
	relayBuffer = 32 << 10
	// warnInterval is the minimum interval between warnings that clients can trigger.
	warnInterval = time.Minute
)

// MeshOptions configures a Mesh.
type MeshOptions struct {
	ServerID, ClusterID string
	// Address is the address at which other servers reach this one.
	Address string
	// TLS returns the configuration for both ends of connections between servers.
	TLS func() *tls.Config
	// AllowPeer is called for a peer that TLS has authenticated, and returns an error if the peer
	// is not allowed to have a NATS route to this server. AllowPeer is optional.
	AllowPeer func(tls.ConnectionState) error
	// Pending limits the number of unauthenticated connections to Port. If it is nil, the Mesh
	// creates its own limiter.
	Pending *peerlimit.Pending
	// Confined reports whether this server must tunnel its clients' connections to a voter instead
	// of having NATS routes to other servers. If it is nil, the server never tunnels.
	Confined func() bool
	// DialVoter opens a connection that a voter passes to ServeTunnel.
	DialVoter func(context.Context) (net.Conn, error)
	// AppEtcd returns a client of the etcd cluster that stores app data. Servers use that cluster
	// to discover each other.
	AppEtcd func(context.Context) (*clientv3.Client, error)
	Log     *slog.Logger
}

// Mesh is this server's node in the NATS mesh, the network of nats-servers that run on the
// cluster's servers. It starts on first use and is safe for concurrent use.
type Mesh struct {
	MeshOptions
	// secret is the key from which the password of each account is derived.
	secret string
	usage  usageTable
	peers  routePeers
	// warned is the Unix time at which Mesh.unavailable last logged a warning.
	warned atomic.Int64

	mu   sync.Mutex
	nats *server.Server
	// options are the options with which the nats-server was started.
	options *server.Options
	etcd    *clientv3.Client
	// stopRoutes closes the listener on Port and the connections that it accepted.
	stopRoutes func()
}

// NewMesh returns a Mesh that has not started yet.
func NewMesh(o MeshOptions) *Mesh {
	if o.Pending == nil {
		o.Pending = peerlimit.DefaultPending()
	}
	return &Mesh{MeshOptions: o, secret: rand.Text()}
}

// Client identifies a container.
type Client struct {
	// InstanceID is the ID of the instance's record. All connections with the same InstanceID share
	// one set of limits.
	InstanceID string
	// Account is the only account in which the container can publish and subscribe.
	Account string
}

// Serve serves a container's socket until ctx ends, and closes the listener.
func (m *Mesh) Serve(ctx context.Context, ln net.Listener, client Client) error {
	return m.serve(ctx, ln, func(ctx context.Context, conn net.Conn) error {
		u, release, err := m.usage.admit(client.InstanceID)
		if err != nil {
			return refuse(conn, err)
		}
		defer release()
		if m.confined() {
			return m.forward(ctx, conn, client.InstanceID)
		}
		return m.connect(ctx, conn, client.Account, u)
	})
}

func (m *Mesh) confined() bool { return m.Confined != nil && m.Confined() }

// unavailable logs a failure that is not the client's fault, and returns err.
func (m *Mesh) unavailable(ctx context.Context, err error) error {
	now, last := time.Now(), m.warned.Load()
	if ctx.Err() == nil && now.Sub(time.Unix(last, 0)) >= warnInterval && m.warned.CompareAndSwap(last, now.Unix()) {
		m.Log.Warn("messaging is unavailable to apps on this server", "err", err)
	}
	return err
}

// serve accepts connections until ctx is done.
func (m *Mesh) serve(ctx context.Context, ln net.Listener, handle func(context.Context, net.Conn) error) error {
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
			_ = m.unavailable(ctx, err)
			_ = backoff.Sleep(ctx, backoff.AcceptPause)
			continue
		}
		connections.Go(func() {
			defer conn.Close()
			if err := handle(ctx, conn); err != nil && ctx.Err() == nil {
				m.Log.Debug("app messaging connection closed", "at", ln.Addr(), "err", err)
			}
		})
	}
}

// connect relays a container's connection to the nats-server of this server.
func (m *Mesh) connect(ctx context.Context, conn net.Conn, account string, u *usage) error {
	key, err := keyOf(account)
	if err != nil {
		return err
	}
	s, _, err := m.start(ctx)
	if err != nil {
		return m.unavailable(ctx, err)
	}
	pipe, err := s.InProcessConn()
	if err != nil {
		return fmt.Errorf("connect to the nats-server: %w", err)
	}
	defer pipe.Close()
	output := bufio.NewReader(pipe)
	greeting, err := output.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("read INFO from the nats-server: %w", err)
	}
	var info server.Info
	if err := json.Unmarshal(bytes.TrimPrefix(greeting, []byte("INFO")), &info); err != nil {
		return fmt.Errorf("parse INFO from the nats-server: %w", err)
	}
	u.clients.Store(info.CID, nil)
	defer u.clients.Delete(info.CID)
	upstream := struct {
		io.Reader
		io.WriteCloser
	}{io.MultiReader(bytes.NewReader(greeting), output), pipe}
	return relay(ctx, meteredConn{conn, u, s}, upstream, m.asClient(key), copyClient)
}

// start returns the nats-server and the address of its leaf node port. It starts the nats-server
// at the first call.
func (m *Mesh) start(ctx context.Context) (s *server.Server, leafs string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.confined() {
		return nil, "", errors.New("a message bus cannot run on a non-voting server: run the bus on a voter")
	}
	if m.nats == nil {
		if err := m.launch(ctx); err != nil {
			return nil, "", err
		}
	}
	return m.nats, net.JoinHostPort(m.options.LeafNode.Host, strconv.Itoa(m.options.LeafNode.Port)), nil
}

// launch starts the nats-server. The caller holds m.mu.
func (m *Mesh) launch(ctx context.Context) error {
	etcd, err := m.AppEtcd(ctx)
	if err != nil {
		return err
	}
	routes, err := m.register(ctx, etcd)
	if err != nil {
		return err
	}
	known, err := newAccounts(m.secret, routeToDefaultBus)
	if err != nil {
		return err
	}
	address, port := net.JoinHostPort(m.Address, strconv.Itoa(Port)), &routePort{}
	o := &server.Options{
		// nats-server needs a client port to form routes. No other process can use that port,
		// because connecting requires a secret that only this process has.
		ServerName: m.ServerID, Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true,
		MaxPayload: maxPayloadBytes, MaxPending: maxPendingBytes, MaxSubTokens: maxSubjectTokens, MaxClosedClients: keptClosedClients,
		NoSystemAccount: true, TrustedKeys: []string{known.trusted}, AccountResolver: known, CustomClientAuthentication: known,
		Routes: routes,
		Cluster: server.ClusterOpts{
			Name: m.ClusterID, Host: "127.0.0.1", Port: server.RANDOM_PORT, Advertise: address, NoAdvertise: true, ConnectBackoff: true,
			TLSConfig: port.observe(m.routeTLS()), TLSTimeout: startTimeout.Seconds(),
		},
		// The leaf node port is for the buses on this server. Like the client port, it requires a
		// secret that only this process has.
		LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoAdvertise: true, Compression: uncompressed},
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("open the NATS mesh port (is port %d of %s in use?): %w", Port, m.Address, err)
	}
	s, err := server.NewServer(o)
	if err != nil {
		_ = ln.Close()
		return fmt.Errorf("create nats-server: %w", err)
	}
	known.server = s
	s.SetLoggerV2(natsLog{m.Log.With("part", "nats")}, false, false, false)
	s.Start()
	if !s.ReadyForConnections(startTimeout) {
		s.Shutdown()
		s.WaitForShutdown()
		_ = ln.Close()
		return fmt.Errorf("the nats-server did not start within %v", startTimeout)
	}
	m.stopRoutes = m.serveRoutes(ln, port, s.ClusterAddr().String())
	m.nats, m.etcd, m.options = s, etcd, o.Clone()
	return nil
}

// Close stops the nats-server. Call it after all Serve methods have returned.
func (m *Mesh) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stop()
}

// stop stops the nats-server if it runs. The caller holds m.mu.
func (m *Mesh) stop() {
	if m.nats == nil {
		return
	}
	m.deregister(m.etcd)
	m.stopRoutes()
	m.nats.Shutdown()
	m.nats.WaitForShutdown()
	m.nats = nil
}

// natsLog forwards nats-server's log output. Little of it is useful here, so most is logged at
// debug level.
type natsLog struct{ log *slog.Logger }

func (l natsLog) Noticef(format string, v ...any) { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l natsLog) Warnf(format string, v ...any)   { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l natsLog) Errorf(format string, v ...any)  { l.log.Debug(fmt.Sprintf(format, v...)) }
func (l natsLog) Fatalf(format string, v ...any)  { l.log.Error(fmt.Sprintf(format, v...)) }
func (l natsLog) Debugf(string, ...any)           {}
func (l natsLog) Tracef(string, ...any)           {}
