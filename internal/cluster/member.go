package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/access"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/discovery"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/maintenance"
	"github.com/argon-cluster/argon/internal/cluster/membership"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Errors that callers can test for with errors.Is.
var (
	// ErrConfigured is returned when the data directory already belongs to a cluster.
	ErrConfigured = errors.New("this server is already part of a cluster")
	// ErrNotRunning is returned before Start and after Stop.
	ErrNotRunning = errors.New("this server has not started")
)

// Options configures a Member.
type Options struct {
	// Dir is the server's data directory.
	Dir string
	// Address is the IP address or host name, without a port, at which other servers reach this
	// server. It may be empty. A server that belongs to a cluster then uses its previous address,
	// and any other server uses the address passed to Init or Join. If the address of a cluster
	// member has changed, the member announces its new address to the cluster.
	Address string
	// Ports are the server's TCP ports. They cannot be changed once the server is part of a
	// cluster. For such a server, a port of zero selects the port with which the server was
	// originally set up.
	Ports identity.Ports
	// Capacity and Version are stored in the server's record by Init and Join.
	Capacity *argonv1.Resources
	Version  string
	Log      *slog.Logger
	// Heartbeat and Election are etcd's heartbeat interval and election timeout. They default to
	// 100 ms and 500 ms. Election must be at least five times Heartbeat. A failed etcd leader is
	// replaced within one to two election timeouts. The new leader then extends all leases by one
	// election timeout.
	Heartbeat, Election time.Duration
	// CatalogQuota is the maximum size of the catalog in bytes. It must be the same on all servers,
	// and defaults to 1 GiB.
	CatalogQuota int64
	// Networks reports whether this server can provide networks for machines. Its argument is the
	// address at which other servers reach this server. If Networks is nil, the server cannot
	// provide networks.
	Networks func(address string) bool
	// HostAddresses returns this host's IP addresses with their subnets. If the field is nil, the
	// addresses are unknown.
	HostAddresses func() []string
	// HostRoutes returns the subnets that this host has routes to. The field may be nil.
	HostRoutes func() []string
	// Encryption returns this server's network encryption parameters. Nil means that the server
	// does not support encrypted networks.
	Encryption func() *argonv1.Encryption
	// DiskFull reports whether the data directory's file system is full. If the field is nil, the
	// file system is never considered full.
	DiskFull func() bool
	// Now is the wall clock, used for certificates and tokens. It defaults to time.Now.
	Now func() time.Time
	// Boottime is the clock that times leases. It defaults to CLOCK_BOOTTIME.
	Boottime func() time.Duration
	// Interceptors are added to the client port of the catalog etcd, for fault injection.
	Interceptors []grpc.ServerOption
}

// Member represents this server's membership in a cluster, including the unconfigured state before
// Init or Join. It is safe for concurrent use.
type Member struct {
	// These components are set by the Open function. Their methods that need the catalog return
	// ErrNotRunning before Start and after Stop.
	Admission   *admission.Admitter
	Backups     *recovery.Backups
	Discovery   *discovery.Introducer
	Election    *lease.Election
	Issuer      *certs.Issuer
	Lease       *lease.Holder
	Maintenance *maintenance.Runner
	Membership  *membership.Manager
	Renewer     *certs.Renewer
	// Paths fails connections over between the two addresses of a server. The caller must run it.
	Paths *multipath.Monitor

	opts Options
	dir  identity.Dir

	// setup is locked for the duration of Init, Join, Start and Stop.
	setup sync.Mutex

	mu       sync.Mutex
	identity *identity.Server
	creds    *pki.Credentials
	session  *etcd.Session
	// endpointsChangedCh is closed when a new endpoint of another server is learned.
	endpointsChangedCh chan struct{}

	// catalogEtcd and appEtcd are this server's members of the catalog etcd and the app etcd.
	catalogEtcd, appEtcd etcd.Member
	// confinement is the policy that decides which requests from other servers the catalog etcd and
	// the app etcd accept.
	confinement access.Policy
}

// Open loads the server's identity without starting anything. It fails if the data directory was
// written by a newer version, is corrupt, or was set up with different ports.
func Open(opts Options) (*Member, error) {
	opts.Heartbeat = cmp.Or(opts.Heartbeat, 100*time.Millisecond)
	opts.Election = cmp.Or(opts.Election, 500*time.Millisecond)
	opts.CatalogQuota = cmp.Or(opts.CatalogQuota, etcd.DefaultCatalogQuota)
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Networks == nil {
		opts.Networks = func(string) bool { return false }
	}
	if opts.HostRoutes == nil {
		opts.HostRoutes = func() []string { return nil }
	}
	if opts.HostAddresses == nil {
		opts.HostAddresses = func() []string { return nil }
	}
	if opts.Encryption == nil {
		opts.Encryption = func() *argonv1.Encryption { return nil }
	}
	if opts.DiskFull == nil {
		opts.DiskFull = func() bool { return false }
	}
	if opts.Boottime == nil {
		opts.Boottime = boottime.Now
	}
	m := &Member{opts: opts, dir: identity.Dir(opts.Dir), Paths: multipath.NewMonitor(opts.Log)}
	m.catalogEtcd.Init(m.dir.CatalogData(), opts.Log)
	m.appEtcd.Init("", opts.Log)
	m.confinement.Init(opts.Log)
	m.buildComponents()
	if err := errors.Join(m.dir.ResumeStaged(), recovery.RemoveIncompleteBackups(m.dir)); err != nil {
		return nil, err
	}
	id, creds, err := m.dir.Load()
	if err != nil {
		return nil, err
	}
	if id != nil {
		if err := m.dir.CheckSuperseded(id); err != nil {
			return nil, err
		}
		if err := checkPorts(id, opts.Ports); err != nil {
			return nil, err
		}
		id.Address = cmp.Or(opts.Address, id.Address)
		m.Paths.SetAddresses(id.DataAddress, id.DataAddresses())
	}
	m.identity, m.creds = id, creds
	return m, nil
}

// buildComponents connects the components to the member's state and to each other.
func (m *Member) buildComponents() {
	o := m.opts
	m.Admission = admission.NewAdmitter(m.activeSession, o.Now, o.Log)
	m.Backups = &recovery.Backups{
		Session: m.activeSession, Identity: m.currentIdentity, ClientTLS: m.ClientTLS, Confined: m.Confined,
		DiskFull: o.DiskFull, Dir: m.dir, Now: o.Now, Log: o.Log,
	}
	m.Discovery = &discovery.Introducer{
		Identity: m.currentIdentity, ClientTLS: m.ClientTLS, RecordedAsConfined: m.recordedAsConfined, Learn: m.learnEndpoint, Log: o.Log,
	}
	m.Issuer = &certs.Issuer{Session: m.activeSession, Now: o.Now, Log: o.Log}
	m.Lease = &lease.Holder{
		Session: m.activeSession, Member: &m.catalogEtcd, RunID: catalog.NewID(), Now: o.Now, Boottime: o.Boottime, Log: o.Log,
	}
	m.Election = &lease.Election{
		Session: m.activeSession, Lease: m.Lease, Term: m.catalogEtcd.Term, Log: o.Log,
		Expirer: &lease.Expirer{Member: &m.catalogEtcd, Lease: m.Lease, Log: o.Log},
	}
	m.Maintenance = &maintenance.Runner{
		Session: m.activeSession, Catalog: &m.catalogEtcd, Apps: &m.appEtcd,
		CatalogQuota: o.CatalogQuota, DiskFull: o.DiskFull, Boottime: o.Boottime, Log: o.Log,
	}
	m.Membership = &membership.Manager{
		Session: m.activeSession, Identity: m.currentIdentity, SaveEndpoints: m.saveEndpoints, Catalog: &m.catalogEtcd, Apps: &m.appEtcd,
		SaveDataAddress: m.SaveDataAddress, CatalogConfig: m.etcdConfig, Access: &m.confinement,
		Dir: m.dir, Boottime: o.Boottime, Log: o.Log,
	}
	m.Renewer = &certs.Renewer{
		Session: m.activeSession, Identity: m.currentIdentity, Credentials: m.credentials, ClientTLS: m.ClientTLS,
		UpdateRecord: m.Membership.UpdateRecord, Catalog: &m.catalogEtcd,
		Dir: m.dir, Now: o.Now, Boottime: o.Boottime, Log: o.Log,
	}
}

// credentials returns this server's credentials, or nil if the server is unconfigured.
func (m *Member) credentials() *pki.Credentials {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds
}

// checkPorts returns an error if the given ports differ from the ports with which this server was
// set up. Other servers know only those original ports.
func checkPorts(id *identity.Server, ports identity.Ports) error {
	for _, p := range []struct {
		flag      string
		now, made int
	}{
		{"api", ports.API, id.Ports.API},
		{"data", ports.Data, id.Ports.Data},
		{"peer", ports.Peer, id.Ports.Peer},
		{"etcd", ports.Etcd, id.Ports.Etcd},
	} {
		if p.now != 0 && p.now != p.made {
			return fmt.Errorf("this server was set up with %s port %d, which cannot be changed to %d: "+
				"start it with --%s-port %d, or remove it from the cluster and join it again to use other ports",
				p.flag, p.made, p.now, p.flag, p.made)
		}
	}
	return nil
}

// Configured reports whether the server is part of a cluster.
func (m *Member) Configured() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.identity != nil
}

// ID returns the server's ID, or an empty string if the server is unconfigured.
func (m *Member) ID() string { return m.currentIdentity().ServerID }

// Name returns the server's name, or an empty string if the server is unconfigured.
func (m *Member) Name() string { return m.currentIdentity().ServerName }

// Address returns the server's address and ports. For an unconfigured server, they come from the
// options.
func (m *Member) Address() (string, identity.Ports) {
	if !m.Configured() {
		return m.opts.Address, m.opts.Ports
	}
	id := m.currentIdentity()
	return id.Address, id.Ports
}

// Readdress saves a new address that takes effect at the next start.
func (m *Member) Readdress(address string) error {
	if !record.ValidAddress(address) {
		return fmt.Errorf("invalid address %q: other servers cannot reach it", address)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil {
		return identity.ErrUnconfigured
	}
	changed := *m.identity
	changed.Address = address
	if err := m.dir.SaveIdentity(&changed); err != nil {
		return err
	}
	m.identity = &changed
	return nil
}

func (m *Member) currentIdentity() identity.Server {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil {
		return identity.Server{}
	}
	return *m.identity
}

// Start starts etcd if this server is a voter, and opens the catalog. It waits for quorum until ctx
// is done. Errors include ErrUnconfigured, ErrRemoved and catalog.ErrSchema. Start does nothing if
// the member is already running, as it is after Init and Join.
func (m *Member) Start(ctx context.Context) error {
	m.setup.Lock()
	defer m.setup.Unlock()
	return m.start(ctx)
}

// start implements Start. The caller holds m.setup.
func (m *Member) start(ctx context.Context) (err error) {
	m.mu.Lock()
	id, creds, running := m.identity, m.creds, m.session != nil
	m.mu.Unlock()
	if running {
		return nil
	}
	if id == nil {
		return identity.ErrUnconfigured
	}
	// Save the address only now, after the listeners have confirmed that it belongs to this host.
	if err := m.dir.SaveIdentity(id); err != nil {
		return err
	}
	hasData, err := etcd.HasData(m.dir.CatalogData())
	if err != nil {
		return err
	}
	news := m.endpointsChanged()
	if hasData {
		if err := m.startExistingEtcd(ctx); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				m.catalogEtcd.Stop()
			}
		}()
	}
	if err := m.Renewer.RenewExpired(ctx, creds); err != nil {
		return err
	}
	m.mu.Lock()
	endpoints := m.endpointsLocked()
	m.mu.Unlock()
	cli, err := etcd.NewClient(creds, endpoints, m.scaleTimeout, m.Paths)
	if err != nil {
		return err
	}
	p := &etcd.Session{Identity: id, Credentials: creds, Client: cli, Apps: etcd.AppClient{Paths: m.Paths}}
	if err := m.open(ctx, p, news); err != nil {
		return errors.Join(err, cli.Close())
	}
	m.mu.Lock()
	m.session = p
	m.mu.Unlock()
	return nil
}

// startExistingEtcd starts etcd from this server's existing data, using the last known addresses of
// the other members.
func (m *Member) startExistingEtcd(ctx context.Context) error {
	id := m.currentIdentity()
	urls := map[string]string{}
	for _, w := range append(slices.Clone(id.Servers), id.Self()) {
		urls[w.ServerID] = identity.URL(w.Address, w.Ports.Peer)
	}
	if err := etcd.ReaddressMembers(m.dir.CatalogData(), urls); err != nil {
		return err
	}
	return m.catalogEtcd.Start(ctx, m.etcdConfig(&id))
}

// open opens the catalog as soon as there is quorum, and checks that this server still belongs to
// the cluster. While it waits for quorum, it searches for the other servers, whose addresses may
// have changed.
//
// The "news" argument is a channel from endpointsChanged. The caller must obtain that channel
// before it passes the peer addresses to etcd. Otherwise open would miss an endpoint that is
// learned while etcd starts, because each new endpoint is signaled only once.
func (m *Member) open(ctx context.Context, p *etcd.Session, news <-chan struct{}) error {
	seeking, found := context.WithCancel(ctx)
	var seeker sync.WaitGroup
	seeker.Go(func() { m.Discovery.Seek(seeking) })
	defer seeker.Wait()
	defer found()
	for {
		err := p.TryOpenUntil(ctx, news)
		if chans.IsClosed(p.Credentials.Superseded.Done) {
			return m.noteSuperseded()
		}
		if chans.IsClosed(p.Credentials.Removed.Done) {
			return p.CheckMembership(nil)
		}
		// After ErrConfined, the next attempt uses the typed RPCs for confined servers instead of the etcd API.
		retry := catalog.Unavailable(err) || errors.Is(err, etcd.ErrConfined)
		if err == nil || !retry && !chans.IsClosed(news) || ctx.Err() != nil {
			return err
		}
		if chans.IsClosed(news) {
			news = m.endpointsChanged()
			m.mu.Lock()
			p.Client.SetEndpoints(m.endpointsLocked()...)
			m.mu.Unlock()
			if err := m.restartLeaderlessEtcd(ctx); err != nil {
				return err
			}
		}
		if err := backoff.Sleep(ctx, etcd.OpenRetryInterval); err != nil {
			return err
		}
	}
}

// restartLeaderlessEtcd restarts etcd if it has no leader, so that it contacts the other members at
// their current addresses.
func (m *Member) restartLeaderlessEtcd(ctx context.Context) error {
	if !m.catalogEtcd.Leaderless() {
		return nil
	}
	m.catalogEtcd.Stop()
	return m.startExistingEtcd(ctx)
}

// Stop closes the catalog and stops etcd. It does not release the server's lease, because guests
// may outlive the daemon. Before calling Stop, the caller must stop the background loops and all
// code that uses Store or Client.
func (m *Member) Stop() error {
	m.setup.Lock()
	defer m.setup.Unlock()
	m.mu.Lock()
	p := m.session
	m.session = nil
	m.mu.Unlock()
	var err error
	if p != nil {
		err = errors.Join(p.Client.Close(), p.Apps.Close())
	}
	m.appEtcd.Stop()
	m.catalogEtcd.Stop()
	return err
}

// Crash stops the catalog's etcd without transferring leadership, for simulations. The caller must
// call Stop afterwards.
func (m *Member) Crash() {
	if e := m.catalogEtcd.Leading(); e != nil {
		e.Embedded.Server.HardStop()
	}
}

// activeSession returns the running server's state and etcd clients. It returns ErrNotRunning
// before Start and after Stop.
func (m *Member) activeSession() (*etcd.Session, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.session == nil {
		return nil, ErrNotRunning
	}
	return m.session, nil
}

// Store returns the catalog, or nil if the member is not running.
func (m *Member) Store() *catalog.Store {
	if p, err := m.activeSession(); err == nil {
		return p.Store
	}
	return nil
}

// Client returns the etcd client, or nil if the member is not running.
func (m *Member) Client() *clientv3.Client {
	if p, err := m.activeSession(); err == nil {
		return p.Client
	}
	return nil
}

// NewClient creates an etcd client with its own connections. The caller must close it.
func (m *Member) NewClient() (*clientv3.Client, error) {
	p, err := m.activeSession()
	if err != nil {
		return nil, err
	}
	return etcd.NewClient(p.Credentials, p.Client.Endpoints(), m.scaleTimeout, m.Paths)
}

// NewClientFor is like NewClient, but the client acts as the simulated server s. It presents a new
// certificate that is issued for s, so voters authorize its requests according to the roles of s.
func (m *Member) NewClientFor(ctx context.Context, s *argonv1.Server) (*clientv3.Client, error) {
	p, err := m.activeSession()
	if err != nil {
		return nil, err
	}
	creds, err := certs.IssueCredentials(ctx, p, s, m.opts.Now())
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for server %s: %w", s.GetMeta().GetId(), err)
	}
	return etcd.NewClient(creds, p.Client.Endpoints(), m.scaleTimeout, nil)
}

// StartRecords returns the records of the cluster and of this server, as they were when the member started. It needs no
// quorum. The caller must not modify them.
func (m *Member) StartRecords() (*argonv1.Cluster, *argonv1.Server, error) {
	p, err := m.activeSession()
	if err != nil {
		return nil, nil, err
	}
	return p.Cluster, p.Server, nil
}

// Server reads this server's record.
func (m *Member) Server(ctx context.Context) (*argonv1.Server, error) {
	p, err := m.activeSession()
	if err != nil {
		return nil, err
	}
	return p.Store.Servers.Get(ctx, p.Identity.ServerID)
}

// ServerTLS returns the TLS configuration for this server's listeners. It requires TLS 1.3 and
// accepts only client certificates of this cluster. It returns nil if the server is unconfigured.
func (m *Member) ServerTLS(clients tls.ClientAuthType, protocols ...string) *tls.Config {
	creds := m.credentials()
	if creds == nil {
		return nil
	}
	return creds.ServerTLS(clients, protocols)
}

// KeyPin returns the base64 SHA-256 of this server's public key (RFC 7469, section 2.4). A tool
// that does not have the cluster's CA certificate can use this value to verify the server. KeyPin
// returns an empty string if the server is unconfigured.
func (m *Member) KeyPin() string {
	creds := m.credentials()
	if creds == nil {
		return ""
	}
	sum := sha256.Sum256(creds.Bundle().Certificate.Leaf.RawSubjectPublicKeyInfo)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// ClientTLS returns the TLS configuration for connecting to the given server. It rejects any other
// server at that address. It returns nil if this server is unconfigured.
func (m *Member) ClientTLS(serverID string, protocols ...string) *tls.Config {
	creds := m.credentials()
	if creds == nil {
		return nil
	}
	return creds.ClientTLS(serverID, protocols)
}

// Bundle returns the current credentials of a server that has joined a cluster.
func (m *Member) Bundle() *pki.Bundle { return m.credentials().Bundle() }

func (m *Member) etcdConfig(id *identity.Server) etcd.Config {
	c := etcd.Config{
		Dir: m.dir, Data: m.dir.CatalogData(), ClusterID: id.ClusterID, ServerID: id.ServerID,
		Address: id.Address, Ports: id.Ports, Paths: m.Paths,
		Peers:     id.ServerID + "=" + identity.URL(id.Address, id.Ports.Peer),
		Heartbeat: m.opts.Heartbeat, Election: m.opts.Election, Quota: m.opts.CatalogQuota, Scale: m.scaleTimeout,
	}
	m.confinement.ProtectCatalog(&c)
	c.Interceptors = append(c.Interceptors, m.opts.Interceptors...)
	return c
}

// RunsEtcd reports whether this server is currently running a member of the catalog etcd.
func (m *Member) RunsEtcd() bool { return m.catalogEtcd.Running() }

// HasCatalogReplica reports whether this server has a replica of the catalog, as a voter or a
// learner.
func (m *Member) HasCatalogReplica() bool {
	id, _ := m.catalogEtcd.ID()
	return id != 0
}

// KnownServers returns how many of the cluster's servers this server knows about. A server that has
// just joined knows the other servers only by their etcd endpoints, so it counts those endpoints.
func (m *Member) KnownServers() int {
	return max(len(m.currentIdentity().Servers), len(m.currentIdentity().Endpoints))
}

// Confined reports whether this server lacks the vote role.
func (m *Member) Confined() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds != nil && m.creds.Confined()
}

// Pending returns the limiter for unauthenticated connections. All ports of this server share it.
func (m *Member) Pending() *peerlimit.Pending { return m.confinement.Pending }

// Removed returns a channel that is closed when a voter tells this server that it has been removed
// from the cluster. Removed returns nil if the member is not running. membership.Manager.Run also
// detects removal, but it needs a view of the catalog, and a removed server might never obtain one.
func (m *Member) Removed() <-chan struct{} {
	if p, err := m.activeSession(); err == nil {
		return p.Credentials.Removed.Done
	}
	return nil
}

// scaleTimeout implements etcd.Scale.
func (m *Member) scaleTimeout(d time.Duration) time.Duration {
	if view := m.confinement.View.Load(); view != nil {
		return view.Timeout(d)
	}
	return d
}
