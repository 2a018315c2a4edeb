// Package simcluster runs a small cluster inside a synctest bubble, where timeouts and grace periods
// cost no real time.
//
// The API, the operations, the leader's loops, the agents, etcd, volume replication and backups are
// real. Guests, containers, host networking, registries and leases are simulated. The first server is
// always the leader. A Cluster cannot be closed, so its process must exit from inside the bubble.
package simcluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"
	_ "unsafe"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
)

const (
	serverCount = 3
	bufferBytes = 64 << 10
	// maxLatency bounds the random delay of each request to etcd, which makes concurrent calls overlap.
	maxLatency = 2 * time.Millisecond
)

// Cluster is a simulated cluster. It is safe for concurrent use.
type Cluster struct {
	// View follows the catalog, and is not affected by faults.
	View *catalog.View

	dir     string
	log     *slog.Logger
	etcd    *bufconn.Listener
	store   *catalog.Store
	servers map[string]*server // The ID of a server is also its name.
}

// Start starts a cluster that keeps its files in dir.
func Start(ctx context.Context, dir string, log *slog.Logger) (*Cluster, error) {
	c := &Cluster{dir: dir, log: log, etcd: bufconn.Listen(bufferBytes), servers: map[string]*server{}}
	if err := c.startCatalog(ctx); err != nil {
		return nil, fmt.Errorf("start the catalog: %w", err)
	}
	for n := range serverCount {
		c.servers[serverID(n)] = &server{cluster: c, id: serverID(n)}
		if err := c.store.Servers.Create(ctx, serverRecord(n)); err != nil {
			return nil, err
		}
	}
	for n := range serverCount {
		if err := c.servers[serverID(n)].start(ctx); err != nil {
			return nil, fmt.Errorf("start server %s: %w", serverID(n), err)
		}
		time.Sleep(time.Second) // Let the loops become idle, for example after creating the first key.
	}
	return c, nil
}

func serverID(n int) string { return fmt.Sprint("s", n+1) }

func serverRecord(n int) *argonv1.Server {
	return &argonv1.Server{
		Meta: &argonv1.Meta{Id: serverID(n), Name: serverID(n)}, Address: fmt.Sprint("192.0.2.", n+1),
		Roles: record.AllRoles(), VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER, Bridges: []string{"br0"},
		Acceleration: argonv1.Acceleration_ACCELERATION_KVM, Architecture: host.Architecture(),
		Capacity: &argonv1.Resources{Cpus: 16, MemoryBytes: 8 << 30, DiskBytes: diskBytes, LargestFileBytes: 1 << 40},
		Capabilities: []argonv1.Capability{
			record.CapNetworks, record.CapContainers, record.CapNFSServer, record.CapNFSClient,
		},
	}
}

// watchNeverDone is a global channel that the etcd client waits on, but never closes. A wait on a
// channel from outside the bubble stops the clock, whereas a nil channel does not.
//
//go:linkname watchNeverDone go.etcd.io/etcd/client/v3.valCtxCh
var watchNeverDone chan struct{}

// startCatalog starts an etcd without sockets, because network I/O would stop the bubble's clock.
func (c *Cluster) startCatalog(ctx context.Context) error {
	cfg := embed.NewConfig()
	cfg.Dir, cfg.UnsafeNoFsync, cfg.MaxTxnOps = filepath.Join(c.dir, "etcd"), true, 2048
	cfg.ListenClientUrls, cfg.ListenPeerUrls = nil, nil
	cfg.TickMs, cfg.ElectionMs, cfg.BackendBatchInterval = 1000, 5000, 10*time.Second
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	wal.SegmentSizeBytes, watchNeverDone = 4<<20, nil
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	<-e.Server.ReadyNotify()
	go func() { _ = v3rpc.Server(e.Server, nil, nil).Serve(c.etcd) }()
	cli, err := c.etcdClient()
	if err != nil {
		return err
	}
	c.store, err = catalog.Create(ctx, cli, &argonv1.Cluster{Id: catalog.NewID(), Name: "random"})
	if err != nil {
		return err
	}
	c.View = catalog.NewView(c.store, c.log)
	go func() { _ = c.View.Run(ctx) }()
	return c.View.Sync(ctx)
}

func (c *Cluster) etcdClient() (*clientv3.Client, error) {
	dial := func(ctx context.Context, _ string) (net.Conn, error) { return c.etcd.DialContext(ctx) }
	return clientv3.New(clientv3.Config{
		Endpoints: []string{"http://etcd:1"}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithChainUnaryInterceptor(delay)},
	})
}

func delay(
	ctx context.Context, method string, req, res any, cc *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
) error {
	time.Sleep(rand.N(maxLatency))
	return call(ctx, method, req, res, cc, o...)
}

// Servers returns the names of the servers.
func (c *Cluster) Servers() []string { return slices.Sorted(maps.Keys(c.servers)) }

// Dial connects to the admin socket of the named server.
func (c *Cluster) Dial(ctx context.Context, name string) (net.Conn, error) {
	return c.servers[name].daemon.Load().admin.DialContext(ctx)
}

// Crash kills the daemon of the named server and starts it again. If outage is positive, the server
// also loses its guests and its lease, and stays down for that long.
func (c *Cluster) Crash(ctx context.Context, name string, outage time.Duration) error {
	s := c.servers[name]
	if !s.down.CompareAndSwap(false, true) {
		return nil
	}
	defer s.down.Store(false)
	s.daemon.Load().kill()
	if outage > 0 {
		s.machines.KillAll()
		s.containers.KillAll()
		if _, err := c.store.Client().Revoke(ctx, s.lease); err != nil {
			return fmt.Errorf("revoke the lease of %s: %w", name, err)
		}
		time.Sleep(outage)
	}
	return s.start(context.WithoutCancel(ctx))
}

// Rot overwrites the first bytes of a random file of the named server that matches a pattern, if there is one.
func (c *Cluster) Rot(name, pattern string, rng *rand.Rand) error {
	files, err := filepath.Glob(c.servers[name].path("") + "/" + pattern)
	if len(files) == 0 {
		return err
	}
	f, err := os.OpenFile(files[rng.IntN(len(files))], os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	_, err = f.WriteString("bit rot!")
	return errors.Join(err, f.Close())
}
