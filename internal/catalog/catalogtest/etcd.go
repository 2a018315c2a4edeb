// Package catalogtest runs a real etcd for tests of packages that use the catalog.
//
// It provides the etcd server, its clients, fault injection and a linearizability checker. It knows
// nothing about the stored data.
package catalogtest

import (
	"context"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// Etcd is an embedded etcd that a test can stop and restart. Call its methods only from the test's
// goroutine.
type Etcd struct {
	// Interceptors apply to the unary calls of the clients that are created from now on.
	Interceptors []grpc.UnaryClientInterceptor

	t   testing.TB
	cfg embed.Config
	srv *embed.Etcd

	// ignored counts the progress requests that were dropped. It is nil until IgnoreProgressRequests
	// is called.
	ignored atomic.Pointer[atomic.Int64]

	mu sync.Mutex
	// at is the current client address, or "" while etcd is stopped.
	at string
	// The maps are keyed by the dialed name.
	cut, frozen map[string]bool
	conns       map[string][]*conn
}

// Start starts an etcd that stops when the test ends, and returns a client for it.
func Start(t testing.TB) *clientv3.Client {
	t.Helper()
	_, cli := StartEtcd(t)
	return cli
}

// StartEtcd is like Start, but also returns the Etcd for fault injection.
func StartEtcd(t testing.TB) (*Etcd, *clientv3.Client) {
	t.Helper()
	cfg := embed.NewConfig()
	cfg.Dir = t.TempDir()
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	cfg.UnsafeNoFsync = true
	cfg.MaxTxnOps = 2048 // matches internal/cluster
	cfg.TickMs, cfg.ElectionMs = 20, 200
	anyPort := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = anyPort, anyPort
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = anyPort, anyPort
	cfg.InitialCluster = cfg.InitialClusterFromName(cfg.Name)
	e := &Etcd{t: t, cfg: *cfg, cut: map[string]bool{}, frozen: map[string]bool{}, conns: map[string][]*conn{}}
	e.Start()
	t.Cleanup(e.Stop)
	cli := e.Client("etcd")
	// Wait until etcd has served a request. etcd reports that it is ready before it has set up its
	// client listener. That setup reads os.Stderr, which races with testing.M.Run if the caller is
	// a TestMain.
	if _, err := cli.Get(context.Background(), "ready"); err != nil {
		t.Fatalf("wait for etcd: %v", err)
	}
	return e, cli
}

// Client returns a client that is closed when the test ends. Each name is a separate endpoint for
// the same etcd, simulating the voters of a cluster.
func (e *Etcd) Client(names ...string) *clientv3.Client {
	e.t.Helper()
	var endpoints []string
	for _, name := range names {
		endpoints = append(endpoints, "http://"+name+":1")
	}
	cli, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(e.dial),
			grpc.WithChainUnaryInterceptor(e.Interceptors...),
			grpc.WithChainStreamInterceptor(e.interceptStream),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff: backoff.Config{BaseDelay: 10 * time.Millisecond, Multiplier: 1.6, MaxDelay: 100 * time.Millisecond},
				// Without MinConnectTimeout, gRPC also uses the backoff delay as the connect
				// timeout.
				MinConnectTimeout: 10 * time.Second,
			}),
		},
	})
	if err != nil {
		e.t.Fatal(err)
	}
	e.t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// Start restarts etcd with its existing data after Stop.
func (e *Etcd) Start() {
	e.t.Helper()
	cfg := e.cfg
	srv, err := embed.StartEtcd(&cfg)
	if err != nil {
		e.t.Fatalf("start etcd: %v", err)
	}
	<-srv.Server.ReadyNotify()
	e.srv = srv
	e.mu.Lock()
	defer e.mu.Unlock()
	e.at = srv.Clients[0].Addr().String()
}

// Stop stops etcd and keeps its data directory.
func (e *Etcd) Stop() {
	if e.srv == nil {
		return
	}
	e.mu.Lock()
	e.at = ""
	for name := range e.conns {
		e.hangUp(name)
	}
	e.mu.Unlock()
	e.srv.Close()
	e.srv = nil
}

// Cut closes the connections to an endpoint and refuses new ones.
func (e *Etcd) Cut(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.cut[name] = true
	e.hangUp(name)
}

// Heal undoes Cut. New connections work even if the endpoint was frozen before it was cut.
func (e *Etcd) Heal(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.cut, name)
	delete(e.frozen, name)
}

// hangUp closes the connections to an endpoint. The caller must hold mu.
func (e *Etcd) hangUp(name string) {
	for _, c := range e.conns[name] {
		_ = c.Close()
	}
	delete(e.conns, name)
}

// Freeze keeps the connections to an endpoint open but stops all traffic, as when a host loses
// power. It also applies to later connections, because a client connects in the background and may
// not have reached the endpoint yet.
func (e *Etcd) Freeze(name string) { e.setFrozen(name, true) }

// Thaw undoes Freeze and releases the blocked traffic.
func (e *Etcd) Thaw(name string) { e.setFrozen(name, false) }

func (e *Etcd) setFrozen(name string, frozen bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.frozen[name] = frozen
	for _, c := range e.conns[name] {
		if frozen {
			c.freeze()
		} else {
			c.thaw()
		}
	}
}

// dial connects to etcd's current address. It never uses an earlier address, because that port may
// now belong to another process.
func (e *Etcd) dial(ctx context.Context, address string) (net.Conn, error) {
	name, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	at := e.at
	if e.cut[name] {
		at = ""
	}
	e.mu.Unlock()
	if at == "" {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", at)
	if err != nil {
		return nil, err
	}
	mine := &conn{Conn: c, closed: make(chan struct{})}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.conns[name] = append(e.conns[name], mine)
	if e.frozen[name] {
		mine.freeze()
	}
	if e.cut[name] || e.at != at { // changed during the dial
		e.hangUp(name)
	}
	return mine, nil
}

// conn is a connection that can be frozen.
type conn struct {
	net.Conn
	once   sync.Once
	closed chan struct{}

	mu sync.Mutex
	// The "frozen" channel is closed when the connection is thawed. It is nil while the connection
	// is not frozen.
	frozen chan struct{}
}

func (c *conn) freeze() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.frozen == nil {
		c.frozen = make(chan struct{})
	}
}

func (c *conn) thaw() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.frozen != nil {
		close(c.frozen)
		c.frozen = nil
	}
}

// waitThawed blocks while the connection is frozen.
func (c *conn) waitThawed() {
	for {
		c.mu.Lock()
		frozen := c.frozen
		c.mu.Unlock()
		if frozen == nil {
			return
		}
		select {
		case <-frozen:
		case <-c.closed:
			return
		}
	}
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.waitThawed()
	return n, err
}

func (c *conn) Write(b []byte) (int, error) {
	c.waitThawed()
	return c.Conn.Write(b)
}

func (c *conn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// Compact discards all history up to the current revision.
func Compact(t testing.TB, cli *clientv3.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	res, err := cli.Get(ctx, "any", clientv3.WithCountOnly())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cli.Compact(ctx, res.Header.Revision, clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
}

// IgnoreProgressRequests drops all further requests for watch progress notifications, as etcd does
// while a watch is behind. It returns a counter of the dropped requests.
func (e *Etcd) IgnoreProgressRequests() *atomic.Int64 {
	e.ignored.CompareAndSwap(nil, new(atomic.Int64))
	return e.ignored.Load()
}

func (e *Etcd) interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return filteredStream{s, e}, nil
}

// filteredStream implements IgnoreProgressRequests.
type filteredStream struct {
	grpc.ClientStream
	etcd *Etcd
}

func (s filteredStream) SendMsg(m any) error {
	req, _ := m.(*etcdserverpb.WatchRequest)
	if ignored := s.etcd.ignored.Load(); ignored != nil && req.GetProgressRequest() != nil {
		ignored.Add(1)
		return nil
	}
	return s.ClientStream.SendMsg(m)
}
