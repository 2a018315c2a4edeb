package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// maxTxnOps limits the size of an etcd transaction. It is large enough for 1,000 records, each
	// of which needs one comparison for the record and one for its name. Such large transactions
	// are needed because an image can have 1,000 clones.
	maxTxnOps = 2048
	// etcdHistory is how long old revisions are retained for lagging watches.
	etcdHistory = "10m"
	// etcdSnapshotEntries and CatchUpEntries limit the Raft log that etcd keeps in memory.
	etcdSnapshotEntries = 5000
	CatchUpEntries      = 1000
	// etcdWindow is the size in bytes of gRPC's flow control window. The window is static because,
	// with a dynamic window, gRPC sends a ping after every message. The client acknowledges each
	// ping and gets no response to that write. silenceWatch would then suspect that the server has
	// hung, and would probe it.
	etcdWindow = 4 << 20
	// drainTimeout is how long a stopping member waits for its clients to finish their requests.
	drainTimeout = time.Second
)

// Config configures one etcd member.
type Config struct {
	// Dir contains the certificates, and Data is etcd's data directory.
	Dir       identity.Dir
	Data      string
	ClusterID string
	ServerID  string
	Address   string
	Ports     identity.Ports
	// Peers lists all etcd members, including this one, as "name=url,name=url". It is used only if
	// etcd has no data yet.
	Peers string
	// Joining is set if the member joins an existing cluster.
	Joining             bool
	Heartbeat, Election time.Duration
	// Scale adapts the detection of stalls to the cluster.
	Scale Scale
	// Quota is the catalog's quota in bytes.
	Quota int64
	// Interceptors authorize the requests of other servers. If it is empty, all requests are
	// allowed.
	Interceptors []grpc.ServerOption
	// Limits returns the options that limit confined servers at the client port.
	Limits func(transport.TLSInfo) ([]grpc.ServerOption, error)
	// Pending limits unauthenticated connections to the peer port.
	Pending *peerlimit.Pending
	// Paths holds the data addresses of this server and of the other members.
	Paths *multipath.Monitor
	// Services registers further gRPC services on the client port. May be nil.
	Services func(*grpc.Server)
	// Started, if not nil, is set to the etcd server once that server is running.
	Started *atomic.Pointer[Server]
}

// Server is an etcd server embedded in this process.
type Server struct {
	Embedded *embed.Etcd
	peers    *peerPort
	// clients is the gRPC server of the client port. It is nil until etcd is ready to serve.
	clients *atomic.Pointer[grpc.Server]
	// background tracks the goroutines that end when stopping is called.
	background sync.WaitGroup
	// Local and Leases are in-process clients of this etcd member. The gateway for confined servers
	// uses them.
	Local  *catalog.Store
	Leases etcdserverpb.LeaseServer
	// Client is the in-process client on which Local is built. It has only KV and Watcher. Its calls fail once etcd
	// stops, whereas a direct read of Embedded would panic.
	Client *clientv3.Client
	// stopping cancels the clients' streams.
	stopping context.CancelFunc
	// failed is closed if etcd stops without being asked to. That happens when the member is
	// removed from its etcd cluster or hits a fatal error.
	failed chan struct{}
	done   chan struct{}
}

// startEtcd starts etcd from its existing data, or bootstraps it if there is none. It does not wait
// for quorum.
func startEtcd(ctx context.Context, c Config, log *slog.Logger) (*Server, error) {
	cfg, err := c.embed(ctx, log)
	if err != nil {
		return nil, err
	}
	limits, err := c.Limits(cfg.ClientTLSInfo)
	if err != nil {
		return nil, err
	}
	streams, stopping := context.WithCancel(context.WithoutCancel(ctx))
	var started atomic.Pointer[Server]
	steering := newSteering(func() bool { s := started.Load(); return s != nil && s.isLeader() }, func(ctx context.Context) error {
		if s := started.Load(); s != nil {
			return s.Embedded.Server.LinearizableReadNotify(ctx) // All waiters share one read index request.
		}
		return ErrJustStarted
	})
	cfg.GRPCAdditionalServerOptions = append(limits,
		grpc.ChainStreamInterceptor(endStreams(streams), steering.stream),
		grpc.StaticStreamWindowSize(etcdWindow), grpc.StaticConnWindowSize(etcdWindow),
		grpc.WaitForHandlers(true),
	)
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, c.Interceptors...)
	isCatalog := c.Services != nil
	stalls := newStallGuard(isCatalog)
	stalls.scale = c.Scale
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions,
		grpc.ChainUnaryInterceptor(stalls.unary), grpc.ChainStreamInterceptor(stalls.stream))
	clients, ready := new(atomic.Pointer[grpc.Server]), make(chan struct{})
	cfg.ServiceRegister = func(server *grpc.Server) { // etcd calls this once, after it has registered its own services.
		if isCatalog {
			c.Services(server)
		}
		// No handler runs before this function returns, so either stopClients or the check below stops them all.
		clients.Store(server)
		if streams.Err() != nil {
			server.Stop()
		}
		close(ready)
	}
	var txnChain []grpc.UnaryServerInterceptor
	if isCatalog {
		txnChain = append(txnChain, queueWrites(), endLostTxns(&started))
		cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.ChainUnaryInterceptor(txnChain...))
	}
	e, peers, err := startEmbedded(cfg, c.Pending, log)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		stopping()
		return nil, fmt.Errorf("port %d or %d on %s is in use: "+
			"stop the process that uses it, or choose other ports with --peer-port and --etcd-port",
			c.Ports.Peer, c.Ports.Etcd, c.Address)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		stopping()
		return nil, fmt.Errorf("%s is not an address of this host: choose one with --address", c.Address)
	case err != nil:
		stopping()
		return nil, fmt.Errorf("start etcd in %s: %w", c.Data, err)
	}
	s := &Server{Embedded: e, peers: peers, clients: clients, stopping: stopping, failed: make(chan struct{}), done: make(chan struct{})}
	local := newLocalClient(ctx, e.Server, txnChain)
	s.Client = local.Client
	if isCatalog {
		s.Local, s.Leases = catalog.NewStore(s.Client), v3rpc.NewQuotaLeaseServer(e.Server)
	}
	started.Store(s)
	if c.Started != nil {
		c.Started.Store(s)
	}
	e.Server.GoAttach(func() { // etcd waits for this function before it closes its database.
		stalls.calls.Go(func() { stalls.run(streams, e.Server, func() bool { return hasOneVoter(e.Server) }, log) })
		<-e.Server.StoppingNotify()
		stopping()
		local.stop()
		s.stopClients()
		stalls.calls.Wait()
	})
	go s.watch(c.Scale, log)
	if err := s.useDataNetwork(streams, c, ready, log); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// watch detects that etcd has stopped, and periodically closes silent peer streams.
func (s *Server) watch(scale Scale, log *slog.Logger) {
	defer close(s.done)
	errLog := loop.ErrorLog{Log: log, Message: "failed to close unresponsive etcd peer streams"}
	for {
		select {
		case <-time.After(backoff.UntilNextTick(scale.of(streamCheckInterval))):
			errLog.Report(context.Background(), closeStreams(s.Embedded.Server.Cluster().Members(), scale.silent))
		case <-s.Embedded.Server.StopNotify():
			close(s.failed)
			return
		case err, ok := <-s.Embedded.Err():
			if !ok {
				close(s.failed)
				return
			}
			log.Warn("etcd reported an error", "err", err)
		}
	}
}

// ID returns the etcd member ID.
func (s *Server) ID() uint64 { return uint64(s.Embedded.Server.MemberID()) }

// IsOnlyVoter reports whether this member has no other voter that could succeed it.
func (s *Server) IsOnlyVoter() bool { return hasOneVoter(s.Embedded.Server) }

// isLeader reports whether this member is the Raft leader.
func (s *Server) isLeader() bool { return uint64(s.Embedded.Server.Leader()) == s.ID() }

// close stops etcd, transferring leadership to another member if there is one.
func (s *Server) close() {
	s.stopping()
	select {
	case <-s.Embedded.Server.ReadyNotify():
	default:
		// Stop the etcd server before calling Close. Otherwise Close would wait until etcd is ready
		// to serve clients, which never happens without quorum.
		s.Embedded.Server.HardStop()
	}
	s.closeEmbedded()
	s.peers.close()
	s.background.Wait()
	<-s.done
}

// closeEmbedded closes etcd, and shortens two of its waits that would each last six seconds. The
// first is for clients that have become unreachable. The second is for the transfer of leadership
// to a member that is stopping too.
func (s *Server) closeEmbedded() {
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		s.Embedded.Close()
	}()
	select {
	case <-closed:
		return
	case <-time.After(drainTimeout):
	}
	s.background.Go(s.stopClients) // A handler may be waiting for etcd, which only HardStop ends.
	select {
	case <-closed:
	case <-time.After(2 * s.Embedded.Server.Cfg.ElectionTimeout()): // Raft abandons a transfer after one timeout.
		s.Embedded.Server.HardStop()
		<-closed
	}
}

// stopClients closes the client port, and waits for its handlers. A handler that outlived etcd's database would
// crash the daemon.
func (s *Server) stopClients() {
	if clients := s.clients.Load(); clients != nil {
		clients.Stop()
	}
}

// endStreams returns an interceptor that cancels client streams when the given context is done.
// Otherwise open watches delay etcd's shutdown by seconds.
func endStreams(until context.Context) grpc.StreamServerInterceptor {
	return func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, cancel := context.WithCancel(ss.Context())
		defer cancel()
		defer context.AfterFunc(until, cancel)()
		return handler(srv, StreamWithContext(ctx, ss))
	}
}

// StreamWithContext returns ss with its context replaced by ctx.
func StreamWithContext(ctx context.Context, ss grpc.ServerStream) grpc.ServerStream {
	return contextStream{ss, ctx}
}

type contextStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s contextStream) Context() context.Context { return s.ctx }

// embed returns etcd's configuration. It requires mutual TLS 1.3, accepts only servers of the
// cluster, and minimizes memory use and logging.
func (c Config) embed(ctx context.Context, log *slog.Logger) (*embed.Config, error) {
	listen, err := listenIP(ctx, c.Address)
	if err != nil {
		return nil, err
	}
	cfg := embed.NewConfig()
	cfg.Name = c.ServerID
	cfg.Dir = c.Data
	cfg.ListenPeerUrls = []url.URL{identity.HTTPSURL(listen, c.Ports.Peer)}
	cfg.ListenClientUrls = []url.URL{identity.HTTPSURL(listen, c.Ports.Etcd)}
	// The HTTP API is unused, but giving it a separate address makes etcd serve gRPC with gRPC's
	// own server. Serving it through net/http takes twice the CPU time and starves watches (etcd
	// #15402). An abstract socket needs no file.
	cfg.ListenClientHttpUrls = []url.URL{{Scheme: "unixs", Host: "@argon-" + catalog.NewID()}}
	cfg.AdvertisePeerUrls = []url.URL{identity.HTTPSURL(c.Address, c.Ports.Peer)}
	cfg.AdvertiseClientUrls = []url.URL{identity.HTTPSURL(c.Address, c.Ports.Etcd)}
	cfg.InitialCluster = c.Peers
	cfg.InitialClusterToken = c.ClusterID
	if c.Joining {
		cfg.ClusterState = embed.ClusterStateFlagExisting
	}
	tls := transport.TLSInfo{
		CertFile:       c.Dir.CertFile(),
		KeyFile:        c.Dir.KeyFile(),
		TrustedCAFile:  c.Dir.CAFile(),
		ClientCertAuth: true,
		// Accept only server certificates. This check rejects remote administrators, whose
		// certificates come from the same CA.
		AllowedHostnames: []string{pki.ServerHostname},
		// Verify the peer against the host name that is in every server's certificate. A peer is
		// then accepted even if its address differs from the address in its certificate. This is
		// safe because each Raft message names the etcd member for which it is intended.
		ServerName: pki.ServerHostname,
		// A server may connect from any of its addresses.
		SkipClientSANVerify: true,
	}
	cfg.PeerTLSInfo, cfg.ClientTLSInfo = tls, tls
	cfg.ClientTLSInfo.AllowedHostnames = []string{pki.ServerHostname, pki.ConfinedHostname}
	cfg.TlsMinVersion = "TLS1.3"
	cfg.TickMs, cfg.ElectionMs = uint(c.Heartbeat.Milliseconds()), uint(c.Election.Milliseconds())
	cfg.QuotaBackendBytes = HardQuota(c.Quota)
	cfg.BootstrapDefragThresholdMegabytes = bootstrapDefragThreshold >> 20
	cfg.MaxTxnOps = maxTxnOps
	cfg.MaxLearners = MaxLearners
	cfg.SnapshotCount, cfg.SnapshotCatchUpEntries = etcdSnapshotEntries, CatchUpEntries
	cfg.AutoCompactionMode, cfg.AutoCompactionRetention = embed.CompactorModePeriodic, etcdHistory
	cfg.EnableGRPCGateway = false
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(zapToSlog{log.With("part", "etcd")}))
	return cfg, nil
}

// listenIP resolves the listen address, because etcd does not accept host names.
func listenIP(ctx context.Context, address string) (string, error) {
	if net.ParseIP(address) != nil {
		return address, nil
	}
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", address)
	if err != nil {
		return "", fmt.Errorf("resolve server address: %w", err)
	}
	return ips[0].String(), nil
}

var ErrJustStarted = status.Error(codes.Unavailable, "this voter has just started")

// MemberTimeout is the timeout for one etcd membership change.
const MemberTimeout = 5 * time.Second

// DefaultCatalogQuota is the default maximum size of the catalog in bytes.
const DefaultCatalogQuota = 1 << 30

// bootstrapDefragThreshold is the number of reclaimable bytes at which etcd defragments at startup,
// before it serves clients.
const bootstrapDefragThreshold = 64 << 20

// HardQuota returns the database size at which etcd itself rejects all writes, including lease
// operations. The limit applies to the size of the database file. That file does not shrink
// automatically, and it includes history that has not been compacted yet.
func HardQuota(quota int64) int64 { return 2 * quota }

// HasMember reports whether a server is a member of this etcd. A nil etcd has no members.
func (e *Server) HasMember(serverID string) bool {
	return e != nil && slices.ContainsFunc(e.Embedded.Server.Cluster().Members(), func(m *membership.Member) bool {
		return m.Name == serverID
	})
}

// MaxLearners is the maximum number of concurrent learners. etcd is configured with the same limit.
const MaxLearners = 2
