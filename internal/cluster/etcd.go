package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// etcdOps bounds a transaction: 1,000 records, each of which has a guard for
	// itself and one for its name. An image may have that many clones.
	etcdOps = 2048
	// etcdHistory is how long old revisions are kept for watches that lag.
	etcdHistory = "10m"
	// etcdSnapshotEntries and etcdCatchUpEntries bound the part of the log
	// that etcd keeps in memory.
	etcdSnapshotEntries = 5000
	etcdCatchUpEntries  = 1000
	// etcdWindow is how many bytes gRPC may have under way. Left to find that out itself, it answers every
	// message with a ping, and the ping's answer has silenceWatch ask whether anybody is there.
	etcdWindow = 4 << 20
)

// etcdConfig is one etcd member.
type etcdConfig struct {
	// dir has the certificates, data etcd's own.
	dir       directory
	data      string
	clusterID string
	serverID  string
	address   string
	ports     Ports
	// peers are all members by name, with this one: "name=url,name=url". They
	// are used only while etcd has no data yet.
	peers string
	// joining: the members run already.
	joining             bool
	heartbeat, election time.Duration
	// quota is the catalog's, in bytes.
	quota int64
	// guards say which servers may do what here; none: all may do everything.
	guards []grpc.ServerOption
	// limits returns the options that limit confined servers at the client port.
	limits func(transport.TLSInfo) ([]grpc.ServerOption, error)
	// pending limits unauthenticated connections to the peer port.
	pending *peerlimit.Pending
	// services registers further gRPC services on the client port. May be nil.
	services func(*grpc.Server)
	// started is told of the member once it runs. May be nil.
	started *atomic.Pointer[etcdServer]
}

// etcdServer is the etcd in this process.
type etcdServer struct {
	etcd *embed.Etcd
	// closePeers closes the peer port.
	closePeers func()
	// local and leases reach this member without a connection. They serve the typed calls.
	local  *catalog.Store
	leases etcdserverpb.LeaseServer
	// stopping ends the streams of clients.
	stopping context.CancelFunc
	// failed is closed when etcd ended by itself: it was removed from its
	// cluster, or cannot go on.
	failed chan struct{}
	done   chan struct{}
}

// startEtcd starts etcd with what its directory holds, or from nothing. It
// does not wait for a majority.
func startEtcd(ctx context.Context, c etcdConfig, log *slog.Logger) (*etcdServer, error) {
	cfg, err := c.embed(ctx, log)
	if err != nil {
		return nil, err
	}
	limits, err := c.limits(cfg.ClientTLSInfo)
	if err != nil {
		return nil, err
	}
	streams, stopping := context.WithCancel(context.WithoutCancel(ctx))
	var started atomic.Pointer[etcdServer]
	steering := newSteering(func() bool { s := started.Load(); return s != nil && s.leads() }, func(ctx context.Context) error {
		if s := started.Load(); s != nil {
			return s.etcd.Server.LinearizableReadNotify(ctx) // all who wait share one question
		}
		return errJustStarted
	})
	cfg.GRPCAdditionalServerOptions = append(limits,
		grpc.ChainStreamInterceptor(endStreams(streams), steering.stream),
		grpc.StaticStreamWindowSize(etcdWindow), grpc.StaticConnWindowSize(etcdWindow),
	)
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, c.guards...)
	queue := queueWrites()
	if c.services != nil {
		cfg.ServiceRegister = c.services
		cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.ChainUnaryInterceptor(queue))
	}
	e, closePeers, err := startEmbedded(cfg, c.pending, log)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		stopping()
		return nil, fmt.Errorf("port %d or %d of %s is in use: stop what uses it, or choose others with --peer-port and --etcd-port", c.ports.Peer, c.ports.Etcd, c.address)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		stopping()
		return nil, fmt.Errorf("%s is not an address of this host: choose one with --address", c.address)
	case err != nil:
		stopping()
		return nil, fmt.Errorf("start etcd in %s: %w", c.data, err)
	}
	s := &etcdServer{etcd: e, closePeers: closePeers, stopping: stopping, failed: make(chan struct{}), done: make(chan struct{})}
	if c.services != nil {
		s.local, s.leases = catalog.NewStore(localClient(streams, e.Server, queue)), v3rpc.NewQuotaLeaseServer(e.Server)
	}
	started.Store(s)
	if c.started != nil {
		c.started.Store(s)
	}
	go s.watch(log)
	return s, nil
}

// watch notices when etcd ends by itself, and when it is not spoken to.
func (s *etcdServer) watch(log *slog.Logger) {
	defer close(s.done)
	trouble := logLimiter{log: log, about: "silent streams between voters are not ended"}
	for {
		select {
		case <-time.After(backoff.OnBeat(streamLook)):
			trouble.tell(context.Background(), endSilentStreams(s.etcd.Server.Cluster().Members()))
		case <-s.etcd.Server.StopNotify():
			close(s.failed)
			return
		case err, ok := <-s.etcd.Err():
			if !ok {
				close(s.failed)
				return
			}
			log.Warn("etcd has trouble", "err", err)
		}
	}
}

// id is the member's id in etcd.
func (s *etcdServer) id() uint64 { return uint64(s.etcd.Server.MemberID()) }

// leads reports whether it leads the other members.
func (s *etcdServer) leads() bool { return uint64(s.etcd.Server.Leader()) == s.id() }

// close stops etcd; its leadership goes to another member if there is one.
func (s *etcdServer) close() {
	s.stopping()
	select {
	case <-s.etcd.Server.ReadyNotify():
	default:
		// Close waits until clients are served, which without a majority is
		// never; and only then it stops the server.
		s.etcd.Server.HardStop()
	}
	s.etcd.Close()
	s.closePeers()
	<-s.done
}

// endStreams lets etcd's clients go when it stops: their watches would keep
// it for seconds.
func endStreams(until context.Context) grpc.StreamServerInterceptor {
	return func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, cancel := context.WithCancel(ss.Context())
		defer cancel()
		defer context.AfterFunc(until, cancel)()
		return handler(srv, endingStream{ss, ctx})
	}
}

type endingStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s endingStream) Context() context.Context { return s.ctx }

// embed is the configuration: mutual TLS 1.3 for servers of the cluster only,
// and as little memory and noise as possible.
func (c etcdConfig) embed(ctx context.Context, log *slog.Logger) (*embed.Config, error) {
	listen, err := listenIP(ctx, c.address)
	if err != nil {
		return nil, err
	}
	cfg := embed.NewConfig()
	cfg.Name = c.serverID
	cfg.Dir = c.data
	cfg.ListenPeerUrls = []url.URL{httpsURL(listen, c.ports.Peer)}
	cfg.ListenClientUrls = []url.URL{httpsURL(listen, c.ports.Etcd)}
	// Nobody needs its plain HTTP. But if that has an address of its own, gRPC has one, too, and is then
	// served by its own server and not through Go's for HTTP, which takes twice the processor time and
	// lets watches starve (etcd #15402). An abstract socket needs no file.
	cfg.ListenClientHttpUrls = []url.URL{{Scheme: "unixs", Host: "@argon-" + catalog.NewID()}}
	cfg.AdvertisePeerUrls = []url.URL{httpsURL(c.address, c.ports.Peer)}
	cfg.AdvertiseClientUrls = []url.URL{httpsURL(c.address, c.ports.Etcd)}
	cfg.InitialCluster = c.peers
	cfg.InitialClusterToken = c.clusterID
	if c.joining {
		cfg.ClusterState = embed.ClusterStateFlagExisting
	}
	tls := transport.TLSInfo{
		CertFile:       c.dir.certFile(),
		KeyFile:        c.dir.keyFile(),
		TrustedCAFile:  c.dir.caFile(),
		ClientCertAuth: true,
		// Not a remote administrator, though the same authority signed.
		AllowedHostnames: []string{serverHostname},
		// A server that has another address than its certificate says is still
		// one: raft's messages say which member they are for.
		ServerName: serverHostname,
		// Which of its addresses a server comes from says nothing.
		SkipClientSANVerify: true,
	}
	cfg.PeerTLSInfo, cfg.ClientTLSInfo = tls, tls
	cfg.ClientTLSInfo.AllowedHostnames = []string{serverHostname, confinedHostname}
	cfg.TlsMinVersion = "TLS1.3"
	cfg.TickMs, cfg.ElectionMs = uint(c.heartbeat.Milliseconds()), uint(c.election.Milliseconds())
	cfg.QuotaBackendBytes = hardQuota(c.quota)
	cfg.BootstrapDefragThresholdMegabytes = startGain >> 20
	cfg.MaxTxnOps = etcdOps
	cfg.MaxLearners = maxLearners
	cfg.SnapshotCount, cfg.SnapshotCatchUpEntries = etcdSnapshotEntries, etcdCatchUpEntries
	cfg.AutoCompactionMode, cfg.AutoCompactionRetention = embed.CompactorModePeriodic, etcdHistory
	cfg.EnableGRPCGateway = false
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(zapToSlog{log.With("part", "etcd")}))
	return cfg, nil
}

// listenIP is the address to listen on: etcd takes no names.
func listenIP(ctx context.Context, address string) (string, error) {
	if net.ParseIP(address) != nil {
		return address, nil
	}
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", address)
	if err != nil {
		return "", fmt.Errorf("find the address of this server: %w", err)
	}
	return ips[0].String(), nil
}

func httpsURL(host string, port int) url.URL {
	return url.URL{Scheme: "https", Host: net.JoinHostPort(host, strconv.Itoa(port))}
}

func urlString(host string, port int) string {
	u := httpsURL(host, port)
	return u.String()
}

const (
	// pingAfter: gRPC pings a silent connection no earlier.
	pingAfter   = 10 * time.Second
	pingTimeout = 3 * time.Second
)

// newEtcdClient makes a client of etcd that survives the loss of servers. servers counts
// those of the cluster, and may be nil.
func newEtcdClient(creds *credentials, endpoints []string, servers *atomic.Int64) (*clientv3.Client, error) {
	config := creds.unconfinedClient() // A confined server must not pose as etcd.
	silence := &silenceWatch{config: config, servers: servers, silent: silentFor, answers: answersWithin}
	cli, err := clientv3.New(clientv3.Config{
		Endpoints:            endpoints,
		TLS:                  config,
		DialTimeout:          pingTimeout,
		DialKeepAliveTime:    pingAfter,
		DialKeepAliveTimeout: pingTimeout,
		Logger:               zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithConnectParams(grpc.ConnectParams{
				// A server that returns is used again soon.
				Backoff:           grpcbackoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
				MinConnectTimeout: pingTimeout,
			}),
			grpc.WithChainUnaryInterceptor(creds.noteRemoval, withLeader), grpc.WithContextDialer(silence.dial),
			grpc.WithChainStreamInterceptor(creds.noteConfinement),
			grpc.WithStaticStreamWindowSize(etcdWindow), grpc.WithStaticConnWindowSize(etcdWindow),
			grpc.WithIdleTimeout(0),
		},
	})
	if err != nil {
		return nil, fmt.Errorf("make a client of etcd: %w", err)
	}
	// The request that ends a client's idleness reads its endpoints without a lock, and may undo a
	// SetEndpoints (etcd 3.7). So it is never idle.
	cli.ActiveConnection().Connect()
	return cli, nil
}
