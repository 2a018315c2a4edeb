package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"net/netip"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/agent/fence"
	"github.com/argon-cluster/argon/internal/agent/frontend"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	agentnetwork "github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/agent/storage"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/enrollment"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/proc/confine"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network/hostnic"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/rpc"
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
	// xen is the driver for Xen domains, or nil.
	xen hypervisor.Hypervisor
	// Supervisor freezes the guests if the server's lease is not renewed in time.
	Supervisor Supervisor
	// StopTimeout is how long a graceful stop waits for machines to migrate or shut down. Zero
	// means no wait.
	StopTimeout time.Duration
	// StartLimit is the maximum number of machines starting concurrently. Zero means unlimited.
	StartLimit int
	// Containment describes the mechanisms that kill guests and limit their resources. Confinement
	// describes the Unix users that guests run as. Both descriptions are published in the server's
	// catalog record.
	Containment, Confinement string
	// NoOutboundReason explains why guests have no outbound network access. It is empty if they
	// have access.
	NoOutboundReason string
	// startID identifies the supervisor process, which outlives daemon restarts.
	startID string
	// smallCluster is the largest cluster size at which every server holds the whole catalog. Zero
	// selects the default.
	smallCluster int
	// relays, if nonzero, makes the cluster run this many relays even if it is too small to need
	// any.
	relays int
	// injectFault is quarantine.Options.Inject.
	injectFault func(*catalog.State, catalog.Ref)
	// The users field assigns a Unix user to each guest, and fdStore keeps sockets open across
	// daemon restarts. If they are unset, guests run as the daemon's user and no sockets are
	// stored.
	users   confine.Users
	fdStore storage.FDStore
	// services runs Ceph's daemons and the proxy. It is nil if this server cannot run them.
	services proc.ServiceRunner
	// faultTolerant is set if this server can run fault-tolerant machines.
	faultTolerant bool
	// blockCeph is cephnode.Reconciler.BlockPorts.
	blockCeph func(bool, []netip.Addr) error
	// The runner field runs the processes of app instances. The guests field gives access to the
	// processes of all workloads on this server. Both are nil if the server runs no workloads.
	runner, guests proc.Runner
	Log            *slog.Logger
}

// ErrRestart is the cancellation cause for a daemon that is about to be replaced. Its guests keep
// running.
var ErrRestart = errors.New("daemon is restarting")

// IsFatal reports whether err would recur at every start until an operator resolves it.
func IsFatal(err error) bool {
	return errors.Is(err, identity.ErrRemoved) || errors.Is(err, pki.ErrSuperseded) ||
		errors.Is(err, identity.ErrLayout) || errors.Is(err, catalog.ErrSchema)
}

// Supervisor is the parent process that outlives the daemon.
type Supervisor interface {
	fence.Supervisor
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
	s := newServer(o, g, func() { end(ErrRestart) })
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
	// restart makes the daemon exit, so that the supervisor replaces it. The guests keep running.
	restart func()
	// Host resources and their monitors.
	resources host.Resources
	busy      host.CPUUsage
	disks     *disks.Disks
	ballast   *host.Ballast
	// sockets limits the kernel memory of the connections to the API and to published ports.
	sockets *tcpmem.Budget
	metrics *metrics.Server
	nics    *hostnic.NICs
	// enrollment holds the listeners and the server's address. Read the address from here rather
	// than from Options.Address. Options.Address is empty if Init or Join chose the address.
	enrollment *enrollment.Enrollment
	// api serves the API on all of this server's addresses, so that they share the limits on each peer.
	api *http.Server
	// freezer is shared by the API and the backup jobs.
	freezer *volumes.Freezer
	// consoleCertificates holds the certificates for browsers.
	consoleCertificates atomic.Pointer[frontend.Selection]
	// The ready channel is closed once the components of a cluster member are available.
	// The stopped channel is closed once they have stopped or failed to start.
	ready, stopped chan struct{}

	mu    sync.Mutex
	parts *resource.Env
	peers rpc.Peers
}

func newServer(o Options, g *prerequisites, restart func()) *server {
	s := &server{
		Options: o, paths: g.paths, member: g.member, resources: g.resources, disks: g.disks, ballast: g.ballast,
		sockets: tcpmem.NewBudget(tcpmem.DefaultLimit()),
		metrics: metrics.New(o.Version, g.member.RunsEtcd, o.Log), restart: restart,
		ready: make(chan struct{}), stopped: make(chan struct{}),
	}
	s.enrollment = enrollment.New(enrollment.Options{
		Member: s.member, Address: o.Address, ExplicitAddress: g.explicitAddress, Listen: s.listenAt,
		Ready: s.ready, Stopped: s.stopped, Restart: s.restart, Log: o.Log,
	})
	s.nics = hostnic.New(hostnic.Options{ServerID: s.member.ID, StateFile: s.paths.nics(), Log: o.Log})
	return s
}

// run serves until ctx is done. It opens every port first, so that a port in use is reported at
// startup. If the address is not known yet, Init or Join opens the ports.
func (s *server) run(ctx context.Context) error {
	admin, err := listenUnix(ctx, s.paths.adminSocket())
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := s.enrollment.Open(ctx); err != nil {
		return err
	}
	defer s.enrollment.Close()

	service := rpc.New(s, s.Log)
	s.freezer = service.Freezer()
	// The API outlasts ctx while the guests migrate or shut down, so that their consoles stay open.
	serving, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServing()
	stopTasks := service.StartTasks(serving)
	defer stopTasks()
	handler := service.Handler()
	s.api = s.newAPIServer(handler)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.ballast.Run(ctx) })
	g.Go(func() error { s.sockets.Run(serving); return nil })
	g.Go(func() error { return serve(serving, newHTTPServer(rpc.ForSocket(handler), s.Log), admin) })
	g.Go(func() error {
		select {
		case <-s.enrollment.Listening():
			api := s.enrollment.Listeners().API
			s.Log.Info("serving", "address", api.Addr().String())
			return s.serveAPI(serving, api)
		case <-ctx.Done():
			return nil
		}
	})
	g.Go(func() error {
		defer stopServing()
		select {
		case <-s.enrollment.Configured():
			defer close(s.stopped)
			return s.runMember(ctx, s.enrollment.Listeners().Data, stopServing)
		case <-ctx.Done():
			return nil
		}
	})
	s.Log.Info("serving", "socket", s.paths.adminSocket(), "dir", s.Dir)
	g.Go(func() error { return s.reportCondition(ctx) })
	if !chans.IsClosed(s.enrollment.Configured()) {
		if err := s.Supervisor.Ready(ctx); err != nil {
			s.Log.Error("failed to notify supervisor of readiness", "err", err)
		}
	}
	return g.Wait()
}

// publicTLS returns a TLS configuration that rejects clients until the server has a certificate.
// Clients that ask for the console's name or IP get the console's certificate.
func (s *server) publicTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{"h2", "http/1.1"},
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			select {
			case <-s.enrollment.Configured():
				config := s.member.ServerTLS(tls.VerifyClientCertIfGiven, "h2", "http/1.1")
				if c := s.consoleCertificates.Load().For(hello.ServerName, hello.Conn.LocalAddr()); c != nil {
					config.GetCertificate, config.Certificates = nil, []tls.Certificate{*c}
				}
				return config, nil
			default:
				return nil, errors.New("this server is not part of a cluster yet")
			}
		},
	}
}

// identify returns the caller of a TLS connection.
func (s *server) identify(state tls.ConnectionState) (resource.Caller, error) {
	id, err := pki.PeerIdentity(state)
	if err != nil {
		return resource.Caller{}, err
	}
	c := resource.Caller{Kind: resource.Client, ID: id.ID, Serial: id.Serial, Expires: id.Expires, ConfinedCert: id.Confined}
	switch id.Kind {
	case pki.KindServer:
		c.Kind = resource.Server
	case pki.KindMonitor:
		c.Kind = resource.Monitor
	}
	return c, nil
}
