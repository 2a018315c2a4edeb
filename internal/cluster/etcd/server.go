package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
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
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// etcdOps bounds a transaction: 1,000 records, each of which has a guard for
	// itself and one for its name. An image may have that many clones.
	etcdOps = 2048
	// etcdHistory is how long old revisions are kept for watches that lag.
	etcdHistory = "10m"
	// etcdSnapshotEntries and CatchUpEntries bound the part of the log
	// that etcd keeps in memory.
	etcdSnapshotEntries = 5000
	CatchUpEntries      = 1000
	// etcdWindow is how many bytes gRPC may have under way. Left to find that out itself, it answers every
	// message with a ping, and the ping's answer has silenceWatch ask whether anybody is there.
	etcdWindow = 4 << 20
)

// Config is one etcd member.
type Config struct {
	// Dir has the certificates, data etcd's own.
	Dir       identity.Dir
	Data      string
	ClusterID string
	ServerID  string
	Address   string
	Ports     identity.Ports
	// Peers are all members by name, with this one: "name=url,name=url". They
	// are used only while etcd has no data yet.
	Peers string
	// Joining: the members run already.
	Joining             bool
	Heartbeat, Election time.Duration
	// Quota is the catalog's, in bytes.
	Quota int64
	// Guards say which servers may do what here; none: all may do everything.
	Guards []grpc.ServerOption
	// Limits returns the options that limit confined servers at the client port.
	Limits func(transport.TLSInfo) ([]grpc.ServerOption, error)
	// Pending limits unauthenticated connections to the peer port.
	Pending *peerlimit.Pending
	// Services registers further gRPC services on the client port. May be nil.
	Services func(*grpc.Server)
	// Started is told of the member once it runs. May be nil.
	Started *atomic.Pointer[Server]
}

// Server is the etcd in this process.
type Server struct {
	Embedded *embed.Etcd
	// closePeers closes the peer port.
	closePeers func()
	// Local and leases reach this member without a connection. They serve the typed calls.
	Local  *catalog.Store
	Leases etcdserverpb.LeaseServer
	// stopping ends the streams of clients.
	stopping context.CancelFunc
	// failed is closed when etcd ended by itself: it was removed from its
	// cluster, or cannot go on.
	failed chan struct{}
	done   chan struct{}
}

// startEtcd starts etcd with what its directory holds, or from nothing. It
// does not wait for a majority.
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
	steering := newSteering(func() bool { s := started.Load(); return s != nil && s.leads() }, func(ctx context.Context) error {
		if s := started.Load(); s != nil {
			return s.Embedded.Server.LinearizableReadNotify(ctx) // all who wait share one question
		}
		return ErrJustStarted
	})
	cfg.GRPCAdditionalServerOptions = append(limits,
		grpc.ChainStreamInterceptor(endStreams(streams), steering.stream),
		grpc.StaticStreamWindowSize(etcdWindow), grpc.StaticConnWindowSize(etcdWindow),
	)
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, c.Guards...)
	queue := queueWrites()
	if c.Services != nil {
		cfg.ServiceRegister = c.Services
		cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.ChainUnaryInterceptor(queue))
	}
	e, closePeers, err := startEmbedded(cfg, c.Pending, log)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		stopping()
		return nil, fmt.Errorf("port %d or %d of %s is in use: stop what uses it, or choose others with --peer-port and --etcd-port", c.Ports.Peer, c.Ports.Etcd, c.Address)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		stopping()
		return nil, fmt.Errorf("%s is not an address of this host: choose one with --address", c.Address)
	case err != nil:
		stopping()
		return nil, fmt.Errorf("start etcd in %s: %w", c.Data, err)
	}
	s := &Server{Embedded: e, closePeers: closePeers, stopping: stopping, failed: make(chan struct{}), done: make(chan struct{})}
	if c.Services != nil {
		s.Local, s.Leases = catalog.NewStore(localClient(streams, e.Server, queue)), v3rpc.NewQuotaLeaseServer(e.Server)
	}
	started.Store(s)
	if c.Started != nil {
		c.Started.Store(s)
	}
	go s.watch(log)
	return s, nil
}

// watch notices when etcd ends by itself, and when it is not spoken to.
func (s *Server) watch(log *slog.Logger) {
	defer close(s.done)
	trouble := loop.ErrorLog{Log: log, Message: "silent streams between voters are not ended"}
	for {
		select {
		case <-time.After(backoff.OnBeat(streamLook)):
			trouble.Report(context.Background(), endSilentStreams(s.Embedded.Server.Cluster().Members()))
		case <-s.Embedded.Server.StopNotify():
			close(s.failed)
			return
		case err, ok := <-s.Embedded.Err():
			if !ok {
				close(s.failed)
				return
			}
			log.Warn("etcd has trouble", "err", err)
		}
	}
}

// ID is the member's id in etcd.
func (s *Server) ID() uint64 { return uint64(s.Embedded.Server.MemberID()) }

// leads reports whether it leads the other members.
func (s *Server) leads() bool { return uint64(s.Embedded.Server.Leader()) == s.ID() }

// close stops etcd; its leadership goes to another member if there is one.
func (s *Server) close() {
	s.stopping()
	select {
	case <-s.Embedded.Server.ReadyNotify():
	default:
		// Close waits until clients are served, which without a majority is
		// never; and only then it stops the server.
		s.Embedded.Server.HardStop()
	}
	s.Embedded.Close()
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
		return handler(srv, StreamWithContext(ctx, ss))
	}
}

// StreamWithContext returns ss with its context replaced by ctx.
func StreamWithContext(ctx context.Context, ss grpc.ServerStream) grpc.ServerStream {
	return endingStream{ss, ctx}
}

type endingStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s endingStream) Context() context.Context { return s.ctx }

// embed is the configuration: mutual TLS 1.3 for servers of the cluster only,
// and as little memory and noise as possible.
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
	// Nobody needs its plain HTTP. But if that has an address of its own, gRPC has one, too, and is then
	// served by its own server and not through Go's for HTTP, which takes twice the processor time and
	// lets watches starve (etcd #15402). An abstract socket needs no file.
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
		// Not a remote administrator, though the same authority signed.
		AllowedHostnames: []string{pki.ServerHostname},
		// A server that has another address than its certificate says is still
		// one: raft's messages say which member they are for.
		ServerName: pki.ServerHostname,
		// Which of its addresses a server comes from says nothing.
		SkipClientSANVerify: true,
	}
	cfg.PeerTLSInfo, cfg.ClientTLSInfo = tls, tls
	cfg.ClientTLSInfo.AllowedHostnames = []string{pki.ServerHostname, pki.ConfinedHostname}
	cfg.TlsMinVersion = "TLS1.3"
	cfg.TickMs, cfg.ElectionMs = uint(c.Heartbeat.Milliseconds()), uint(c.Election.Milliseconds())
	cfg.QuotaBackendBytes = HardQuota(c.Quota)
	cfg.BootstrapDefragThresholdMegabytes = startGain >> 20
	cfg.MaxTxnOps = etcdOps
	cfg.MaxLearners = MaxLearners
	cfg.SnapshotCount, cfg.SnapshotCatchUpEntries = etcdSnapshotEntries, CatchUpEntries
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

var ErrJustStarted = status.Error(codes.Unavailable, "this voter has just started")

// MemberTimeout bounds one change of etcd's membership.
const MemberTimeout = 5 * time.Second

// DefaultCatalogQuota is how large the catalog may become, in bytes.
const DefaultCatalogQuota = 1 << 30

// startGain is what a defragmentation must gain that is made when etcd
// starts, before it serves anybody.
const startGain = 64 << 20

// HardQuota is where etcd itself takes no writes any more, also none of leases.
// It counts a file, which does not become smaller by itself, and the history
// that is about to be compacted.
func HardQuota(quota int64) int64 { return 2 * quota }

// HasMember reports whether a server is a member of this etcd. A nil etcd has no members.
func (e *Server) HasMember(serverID string) bool {
	return e != nil && slices.ContainsFunc(e.Embedded.Server.Cluster().Members(), func(m *membership.Member) bool { return m.Name == serverID })
}

// MaxLearners is how many may learn at once; etcd is told the same.
const MaxLearners = 2
