package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	agentnetwork "github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/agent/storage"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/discovery"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/proc/confine"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/rpc/backend"
	"github.com/argon-cluster/argon/internal/volume/disks"
)

// Options configures a server.
type Options struct {
	// Dir holds persistent state, and RunDir holds the sockets.
	Dir, RunDir string
	// Address is the address at which other servers reach this one. If empty, the last address is
	// used, or one is detected when the server creates or joins a cluster.
	Address string
	// The TCP ports. Zero selects the defaults: 7440, 7441, 7442 and 7443.
	APIPort, DataPort, PeerPort, EtcdPort int

	Version string
	// Hypervisor runs guests.
	Hypervisor hypervisor.Hypervisor
	// Supervisor kills the guests when the deadline passes.
	Supervisor Supervisor
	// StopTimeout is how long a graceful stop waits for machines to migrate or shut down. Zero
	// means no wait.
	StopTimeout time.Duration
	// StartLimit is the maximum number of machines starting concurrently. Zero means unlimited.
	StartLimit int
	// Containment describes how guests are killed and limited, and Confinement which users they run
	// as. Both are reported in the server's record.
	Containment, Confinement string
	// NoOutboundReason explains why guests have no outbound network access. It is empty if they do.
	NoOutboundReason string
	// smallCluster is the largest cluster size at which every server holds the whole catalog. Zero
	// selects the default.
	smallCluster int
	// relays is the number of relays to run in a cluster that is too small to need any.
	relays int
	// users assigns the guests' users, and fdStore keeps sockets open across restarts. If they are
	// unset, guests run as the daemon's user and no sockets are stored.
	users   confine.Users
	fdStore storage.FDStore
	// runner runs the processes of app instances, and guests gives access to the processes of all
	// workloads on this server. Both are nil if the server runs no workloads.
	runner, guests proc.Runner
	Log            *slog.Logger
}

// ErrRestart is the cancellation cause for a daemon that is about to be replaced. Its guests keep
// running.
var ErrRestart = errors.New("daemon is restarting")

// IsFatal reports whether err would recur at every start until an operator resolves it.
func IsFatal(err error) bool {
	return errors.Is(err, identity.ErrRemoved) || errors.Is(err, pki.ErrSuperseded) || errors.Is(err, identity.ErrLayout) || errors.Is(err, catalog.ErrSchema)
}

// Supervisor is the parent process that outlives the daemon.
type Supervisor interface {
	// SetDeadline sets the CLOCK_BOOTTIME time until which guests may run.
	SetDeadline(ctx context.Context, until time.Duration) error
	// LimitDeadline lowers the deadline to until if it is currently later.
	LimitDeadline(ctx context.Context, until time.Duration) error
	// Ready reports that the daemon has started. Any later exit counts as a crash.
	Ready(ctx context.Context) error
	// Status sends a one-line status to the service manager. serving indicates that startup is
	// complete.
	Status(ctx context.Context, serving bool, text string) error
}

// Default ports.
const (
	DefaultAPIPort  = 7440
	DefaultDataPort = 7441
	DefaultPeerPort = 7442
	DefaultEtcdPort = 7443
)

// DefaultRunDir returns the socket directory for a server with the given data directory.
func DefaultRunDir(dir string) string {
	if filepath.Clean(dir) == "/var/lib/argon" {
		return "/run/argon"
	}
	return filepath.Join(dir, "run")
}

func (o *Options) runDir() string { return cmp.Or(o.RunDir, DefaultRunDir(o.Dir)) }

// Run runs a server until ctx is done or a fatal error occurs. Guests keep running after it
// returns. Run waits out transient startup failures (see start.go). Other startup errors, such as a
// port in use or a directory that belongs to another cluster, explain how to fix the problem.
func Run(ctx context.Context, o Options) error {
	o.RunDir = o.runDir()
	g, err := acquirePrerequisites(ctx, &o)
	defer func() { _ = g.lock.Close() }() // Close is safe on a nil file.
	if ctx.Err() != nil {
		return nil // Stopped while waiting to start.
	}
	if err != nil {
		return err
	}
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	s := &server{
		explicitAddress: g.explicitAddress, restart: func() { end(ErrRestart) },
		Options: o, paths: g.paths, member: g.member, resources: g.resources, disks: g.disks, ballast: g.ballast,
		metrics:   metrics.New(o.Version, o.Log),
		listening: make(chan struct{}), configured: make(chan struct{}), ready: make(chan struct{}), stopped: make(chan struct{}),
	}
	if s.member.Configured() {
		close(s.configured)
	}
	s.nics = hostnic.New(hostnic.Options{ServerID: s.member.ID, StateFile: s.paths.nics(), Log: o.Log})
	if err := s.nics.Restore(ctx); err != nil {
		o.Log.Error("failed to restore NIC configuration", "err", err)
	}
	err = s.run(ctx)
	if errors.Is(err, identity.ErrRemoved) {
		err = errors.Join(err, s.nics.Release(), agentnetwork.Clear(s.member.ID(), o.Log))
	}
	return err
}

// server holds the state of a running server.
type server struct {
	Options
	paths  paths
	member *cluster.Member
	// Host resources and their monitors.
	resources host.Resources
	busy      host.CPUUsage
	disks     *disks.Disks
	ballast   *host.Ballast
	metrics   *metrics.Server
	nics      *hostnic.NICs
	// These channels mark the stages of the server's lifecycle. listening is closed once the ports
	// are open, and configured once the server belongs to a cluster. ready is closed once the
	// member components are available, and stopped once they have stopped or failed to start.
	listening, configured, ready, stopped chan struct{}
	ports                                 *listeners // valid once listening is closed
	// explicitAddress is the address that the server was started with, or empty if none was given.
	// restart stops this daemon so that the supervisor starts a new one.
	explicitAddress string
	restart         func()

	// configuring serializes Init and Join.
	configuring sync.Mutex
	mu          sync.Mutex
	parts       *ops.Parts
	peers       rpc.Peers
}

// run serves until ctx is done. It opens every port first, so that a port in use is reported at
// startup. If the address is not known yet, Init or Join opens the ports.
func (s *server) run(ctx context.Context) error {
	admin, err := listenUnix(ctx, s.paths.adminSocket())
	if err != nil {
		return err
	}
	defer admin.Close()
	if s.Address != "" {
		ports, err := s.listenAt(ctx, s.Address)
		if err != nil {
			return err
		}
		s.setListeners(ports)
	}
	defer func() {
		if chans.IsClosed(s.listening) {
			s.ports.close()
		}
	}()

	handler := rpc.New(s, s.Log).Handler()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.ballast.Run(ctx) })
	g.Go(func() error { return serve(ctx, newHTTPServer(rpc.ForSocket(handler), s.Log), admin) })
	g.Go(func() error {
		select {
		case <-s.listening:
			s.Log.Info("serving", "address", s.ports.api.Addr().String())
			return serve(ctx, s.newAPIServer(handler), tls.NewListener(s.member.Pending().Listener(s.ports.api), s.publicTLS()))
		case <-ctx.Done():
			return nil
		}
	})
	g.Go(func() error {
		select {
		case <-s.configured:
			defer close(s.stopped)
			return s.runMember(ctx, s.ports.data)
		case <-ctx.Done():
			return nil
		}
	})
	s.Log.Info("serving", "socket", s.paths.adminSocket(), "dir", s.Dir)
	g.Go(func() error { return s.reportCondition(ctx) })
	if !chans.IsClosed(s.configured) {
		if err := s.Supervisor.Ready(ctx); err != nil {
			s.Log.Error("failed to notify supervisor of readiness", "err", err)
		}
	}
	return g.Wait()
}

// publicTLS returns a TLS configuration that rejects clients until the server has a certificate.
func (s *server) publicTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{"h2", "http/1.1"},
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			select {
			case <-s.configured:
				return s.member.ServerTLS(tls.VerifyClientCertIfGiven, "h2", "http/1.1"), nil
			default:
				return nil, errors.New("this server is not part of a cluster yet")
			}
		},
	}
}

// identify returns the caller of a TLS connection.
func (s *server) identify(state tls.ConnectionState) (ops.Caller, error) {
	id, err := pki.PeerIdentity(state)
	if err != nil {
		return ops.Caller{}, err
	}
	c := ops.Caller{Kind: ops.Client, ID: id.ID, Serial: id.Serial, Expires: id.Expires, ConfinedCert: id.Confined}
	switch id.Kind {
	case pki.KindServer:
		c.Kind = ops.Server
	case pki.KindMonitor:
		c.Kind = ops.Monitor
	}
	return c, nil
}

// Version implements rpc.Local.
func (s *server) Version() string { return s.Options.Version }

// LogDir implements rpc.Local.
func (s *server) LogDir() string { return LogDir(s.paths.dir) }

// Metrics implements rpc.Local.
func (s *server) Metrics() http.Handler { return s.metrics.Handler(s.member.RunsEtcd) }

// Parts implements rpc.Local.
func (s *server) Parts() *ops.Parts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts
}

// Peers implements rpc.Local.
func (s *server) Peers() rpc.Peers {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peers
}

const waitingForQuorum = "waiting for quorum; start the other voters"

// Condition implements rpc.Local.
func (s *server) Condition() (state argonv1.ClusterState, detail string) {
	switch {
	case !chans.IsClosed(s.configured):
		return argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED, ""
	case !chans.IsClosed(s.ready):
		return argonv1.ClusterState_CLUSTER_STATE_STARTING, "this server is " + waitingForQuorum
	}
	return argonv1.ClusterState_CLUSTER_STATE_READY, ""
}

// applyMembership calls do, which performs the Init or Join on behalf of configure. It first opens
// the ports, so that they are listening before the server's address is announced to other servers.
// The caller must hold s.configuring.
func applyMembership[R any](ctx context.Context, s *server, requested, peerAddress string, do func(address string) (*R, error)) (*R, error) {
	if chans.IsClosed(s.listening) {
		res, err := do(requested)
		s.markConfigured()
		return res, err
	}
	if requested == "" {
		var err error
		if requested, err = discovery.FindAddress(ctx, peerAddress); err != nil {
			return nil, err
		}
	}
	ports, err := s.listenAt(ctx, requested)
	if err != nil {
		return nil, err
	}
	res, err := do(requested)
	if !s.member.Configured() {
		ports.close()
		return nil, err
	}
	s.Address = requested
	s.setListeners(ports)
	s.markConfigured()
	return res, err
}

// markConfigured lets the member components start if the server has been admitted. A join can fail
// after admission; the server is then a member and keeps retrying its startup.
func (s *server) markConfigured() {
	if s.member.Configured() && !chans.IsClosed(s.configured) {
		close(s.configured)
	}
}

// Init implements rpc.Local.
func (s *server) Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	return configure(ctx, s, req.GetAddress(), "", func(address string) (*argonv1.InitResponse, error) {
		if err := dataport.CheckAddress(ctx, req.GetDataAddress(), cmp.Or(address, s.Address)); err != nil {
			return nil, err
		}
		req.Address = address
		return s.member.Init(ctx, req)
	})
}

// Join implements rpc.Local.
func (s *server) Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	return configure(ctx, s, req.GetOwnAddress(), req.GetAddress(), func(address string) (*argonv1.JoinResponse, error) {
		if err := dataport.CheckAddress(ctx, req.GetDataAddress(), cmp.Or(address, s.Address)); err != nil {
			return nil, err
		}
		req.OwnAddress = address
		res, err := s.member.Join(ctx, req)
		return res, backend.WithRemedies(err)
	})
}

// configure makes this server a cluster member and waits until it is ready. It uses the requested
// address or, if that is empty, the local address on the route to the server at peerAddress.
func configure[R any](ctx context.Context, s *server, requested, peerAddress string, do func(address string) (*R, error)) (*R, error) {
	s.configuring.Lock()
	defer s.configuring.Unlock()
	res, err := applyMembership(ctx, s, requested, peerAddress, do)
	if err != nil {
		return nil, err
	}
	select {
	case <-s.ready:
		return res, nil
	case <-s.stopped:
		return nil, errors.New("this server joined the cluster but then stopped; check its log and start it again")
	case <-ctx.Done():
		return nil, fmt.Errorf("this server joined the cluster but is still starting: %w", ctx.Err())
	}
}
