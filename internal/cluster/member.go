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
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/access"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/discovery"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/maintenance"
	"github.com/argon-cluster/argon/internal/cluster/membership"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
)

// Errors that callers decide by.
var (
	// ErrConfigured: the directory belongs to a cluster already.
	ErrConfigured = errors.New("this server is part of a cluster already")
	// ErrNotRunning: Start comes first, or Stop came.
	ErrNotRunning = errors.New("this server has not started")
)

// Options are what a Member is made with.
type Options struct {
	// Dir is the server's directory.
	Dir string
	// Address is what other servers reach this one at: an IP address or a name,
	// without a port. Empty: what it was last, for a member of a cluster; what
	// init or join is told, for one that may become one. A member with another
	// address than before says so to the cluster.
	Address string
	// Ports cannot be changed once the server is part of a cluster; zero then
	// means what it was made with.
	Ports identity.Ports
	// Capacity and Version go into the server's record at init and join.
	Capacity *argonv1.Resources
	Version  string
	Log      *slog.Logger
	// Heartbeat and Election are etcd's times; 0: 100 ms and 500 ms. A lost
	// leader of etcd is replaced in one to two Elections, and leases are
	// prolonged by one; an Election is at least five Heartbeats.
	Heartbeat, Election time.Duration
	// CatalogQuota is how large the catalog may become, in bytes, the same on
	// all servers; 0: 1 GiB.
	CatalogQuota int64
	// Networks reports whether machines here can be in networks, if others reach this
	// server at an address; nil: they can't.
	Networks func(address string) bool
	// HostAddresses are those of this host, with their subnets; nil: they are not known.
	HostAddresses func() []string
	// Encryption is by what this server encrypts for networks; nil: it can't.
	Encryption func() *argonv1.Encryption
	// NoRoom reports whether the directory's file system is full; nil: it never is.
	NoRoom func() bool
	// Now is the wall clock, for certificates and tokens; nil: the real one.
	Now func() time.Time
	// Boottime is the clock that leases are counted on; nil: CLOCK_BOOTTIME.
	Boottime func() time.Duration
}

// Member is this server as a part of its cluster, or as one that may become
// one. Safe for concurrent use.
type Member struct {
	// Open sets these components. Those of their methods that need the catalog return ErrNotRunning
	// before Start and after Stop.
	Admission   *admission.Admitter
	Backups     *recovery.Backups
	Discovery   *discovery.Introducer
	Election    *lease.Election
	Issuer      *certs.Issuer
	Lease       *lease.Holder
	Maintenance *maintenance.Runner
	Membership  *membership.Manager
	Renewer     *certs.Renewer

	opts Options
	dir  identity.Dir
	// servers is how many the cluster has, as far as is known.
	servers atomic.Int64

	// setup is held during init, join, Start and Stop.
	setup sync.Mutex

	mu       sync.Mutex
	identity *identity.Server
	creds    *pki.Credentials
	parts    *etcd.Session
	// learnedNews is closed when another server is found elsewhere.
	learnedNews chan struct{}

	// seat is the one in the catalog's etcd, keys that in the programs'.
	seat, keys etcd.Member
	// confinement guards both.
	confinement access.Policy
}

// Open reads who the server is. It starts nothing. It fails if the directory
// was made by a newer version, is damaged, or was made with other ports.
func Open(opts Options) (*Member, error) {
	if opts.Heartbeat == 0 {
		opts.Heartbeat = 100 * time.Millisecond
	}
	if opts.Election == 0 {
		opts.Election = 500 * time.Millisecond
	}
	if opts.CatalogQuota == 0 {
		opts.CatalogQuota = etcd.DefaultCatalogQuota
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Networks == nil {
		opts.Networks = func(string) bool { return false }
	}
	if opts.HostAddresses == nil {
		opts.HostAddresses = func() []string { return nil }
	}
	if opts.Encryption == nil {
		opts.Encryption = func() *argonv1.Encryption { return nil }
	}
	if opts.NoRoom == nil {
		opts.NoRoom = func() bool { return false }
	}
	if opts.Boottime == nil {
		opts.Boottime = boottime.Now
	}
	m := &Member{opts: opts, dir: identity.Dir(opts.Dir)}
	m.seat.Init(m.dir.CatalogData(), opts.Log)
	m.keys.Init("", opts.Log)
	m.confinement.Init(opts.Log)
	m.buildComponents()
	if err := errors.Join(m.dir.ResumeStaged(), recovery.ClearCopying(m.dir)); err != nil {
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
	}
	m.identity, m.creds = id, creds
	return m, nil
}

// buildComponents connects the components to the member's state and to each other.
func (m *Member) buildComponents() {
	o := m.opts
	m.Admission = admission.NewAdmitter(m.running, o.Now, o.Log)
	m.Backups = &recovery.Backups{
		Session: m.running, Identity: m.about, ClientTLS: m.ClientTLS, Confined: m.Confined,
		NoRoom: o.NoRoom, Dir: m.dir, Now: o.Now, Log: o.Log,
	}
	m.Discovery = &discovery.Introducer{
		Identity: m.about, ClientTLS: m.ClientTLS, RecordedAsConfined: m.recordedAsConfined, Learn: m.learn, Log: o.Log,
	}
	m.Issuer = &certs.Issuer{Session: m.running, Now: o.Now, Log: o.Log}
	m.Lease = &lease.Holder{
		Session: m.running, RunID: catalog.NewID(), ServerCount: &m.servers, Now: o.Now, Boottime: o.Boottime, Log: o.Log,
	}
	m.Election = &lease.Election{Session: m.running, Lease: m.Lease, Term: m.seat.Term, Log: o.Log}
	m.Maintenance = &maintenance.Runner{
		Session: m.running, Catalog: &m.seat, Apps: &m.keys,
		CatalogQuota: o.CatalogQuota, NoRoom: o.NoRoom, Boottime: o.Boottime, Log: o.Log,
	}
	m.Membership = &membership.Manager{
		Session: m.running, Identity: m.about, Remember: m.remember, Catalog: &m.seat, Apps: &m.keys,
		CatalogConfig: m.etcdConfig, Access: &m.confinement, ServerCount: &m.servers,
		Dir: m.dir, Boottime: o.Boottime, Log: o.Log,
	}
	m.Renewer = &certs.Renewer{
		Session: m.running, Identity: m.about, Credentials: m.credentials, ClientTLS: m.ClientTLS,
		UpdateRecord: m.Membership.UpdateRecord, Catalog: &m.seat,
		Dir: m.dir, Now: o.Now, Boottime: o.Boottime, Log: o.Log,
	}
}

// credentials returns nil while the server is unconfigured.
func (m *Member) credentials() *pki.Credentials {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds
}

// checkPorts refuses a change of what others know.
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
			return fmt.Errorf("this server was made with %s port %d, which cannot be changed to %d: start it with --%s-port %d; for other ports remove it from the cluster and join it anew", p.flag, p.made, p.now, p.flag, p.made)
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

// ID is the server's id; empty while it is unconfigured.
func (m *Member) ID() string { return m.about().ServerID }

// Name is the server's name; empty while it is unconfigured.
func (m *Member) Name() string { return m.about().ServerName }

// Address is the server's address and ports; those of the options while it is
// unconfigured.
func (m *Member) Address() (string, identity.Ports) {
	if !m.Configured() {
		return m.opts.Address, m.opts.Ports
	}
	id := m.about()
	return id.Address, id.Ports
}

// Readdress keeps another address for the next start.
func (m *Member) Readdress(address string) error {
	if !record.ValidAddress(address) {
		return fmt.Errorf("address %q: others cannot reach this server there", address)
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

func (m *Member) about() identity.Server {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil {
		return identity.Server{}
	}
	return *m.identity
}

// Start starts etcd if this server votes, and opens the catalog; it waits for
// a majority until ctx ends. ErrUnconfigured, ErrRemoved, catalog.ErrSchema. It
// does nothing if the member runs, as it does after Init and Join.
func (m *Member) Start(ctx context.Context) error {
	m.setup.Lock()
	defer m.setup.Unlock()
	return m.start(ctx)
}

// start needs setup held.
func (m *Member) start(ctx context.Context) (err error) {
	m.mu.Lock()
	id, creds, running := m.identity, m.creds, m.parts != nil
	m.mu.Unlock()
	if running {
		return nil
	}
	if id == nil {
		return identity.ErrUnconfigured
	}
	// Only now: what listens before has found that the address is this host's.
	if err := m.dir.SaveIdentity(id); err != nil {
		return err
	}
	whole, err := etcd.HasData(m.dir.CatalogData())
	if err != nil {
		return err
	}
	news := m.whenLearned()
	if whole {
		if err := m.startKnownEtcd(ctx); err != nil {
			return err
		}
		defer func() {
			if err != nil {
				m.seat.Stop()
			}
		}()
	}
	if err := m.Renewer.RenewExpired(ctx, creds); err != nil {
		return err
	}
	m.mu.Lock()
	endpoints := m.endpointsLocked()
	m.mu.Unlock()
	cli, err := etcd.NewClient(creds, endpoints, &m.servers)
	if err != nil {
		return err
	}
	p := &etcd.Session{Identity: id, Credentials: creds, Client: cli}
	if err := m.open(ctx, p, news); err != nil {
		return errors.Join(err, cli.Close())
	}
	m.mu.Lock()
	m.parts = p
	m.mu.Unlock()
	return nil
}

// startKnownEtcd starts the etcd that this server has the data of, with what is
// known of where the others are.
func (m *Member) startKnownEtcd(ctx context.Context) error {
	id := m.about()
	urls := map[string]string{}
	for _, w := range append(slices.Clone(id.Servers), id.Self()) {
		urls[w.ServerID] = identity.URL(w.Address, w.Ports.Peer)
	}
	if err := etcd.ReaddressMembers(m.dir.CatalogData(), urls); err != nil {
		return err
	}
	return m.seat.Start(ctx, m.etcdConfig(&id))
}

// open opens the catalog as soon as a majority answers, and checks that this
// server belongs to it. Meanwhile it looks for the others, which may have moved.
//
// news is from before etcd was told where they are: what is learned while etcd starts would be
// missed otherwise, and nobody says it twice.
func (m *Member) open(ctx context.Context, p *etcd.Session, news <-chan struct{}) error {
	seeking, found := context.WithCancel(ctx)
	var seeker sync.WaitGroup
	seeker.Go(func() { m.Discovery.Seek(seeking) })
	defer seeker.Wait()
	defer found()
	for {
		err := p.TryOpenUntil(ctx, news)
		if loop.IsClosed(p.Credentials.Superseded.Done) {
			return m.noteSuperseded()
		}
		if loop.IsClosed(p.Credentials.Removed.Done) {
			return p.CheckMembership(nil)
		}
		retry := catalog.Unavailable(err) || errors.Is(err, etcd.ErrConfined) // The next attempt uses the typed calls.
		if err == nil || !retry && !errors.Is(err, context.DeadlineExceeded) && !loop.IsClosed(news) || ctx.Err() != nil {
			return err
		}
		if loop.IsClosed(news) {
			news = m.whenLearned()
			m.mu.Lock()
			p.Client.SetEndpoints(m.endpointsLocked()...)
			m.mu.Unlock()
			if err := m.restartLoneEtcd(ctx); err != nil {
				return err
			}
		}
		if err := backoff.Sleep(ctx, etcd.OpenPause); err != nil {
			return err
		}
	}
}

// restartLoneEtcd starts an etcd that has no leader anew, so that it looks for the
// others where they are now.
func (m *Member) restartLoneEtcd(ctx context.Context) error {
	if !m.seat.Leaderless() {
		return nil
	}
	m.seat.Stop()
	return m.startKnownEtcd(ctx)
}

// Stop closes the catalog and stops etcd. It does not give the lease up:
// guests may outlive the daemon. Whoever uses Store, Client or the loops must
// have ended.
func (m *Member) Stop() error {
	m.setup.Lock()
	defer m.setup.Unlock()
	m.mu.Lock()
	p := m.parts
	m.parts = nil
	m.mu.Unlock()
	var err error
	if p != nil {
		err = errors.Join(p.Client.Close(), p.Apps.Close())
	}
	m.keys.Stop()
	m.seat.Stop()
	return err
}

// Crash stops the catalog's etcd without handing its lead to another member, for simulations. Stop
// must follow.
func (m *Member) Crash() {
	if e := m.seat.Leading(); e != nil {
		e.Embedded.Server.HardStop()
	}
}

// running is what there is between Start and Stop. ErrNotRunning.
func (m *Member) running() (*etcd.Session, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.parts == nil {
		return nil, ErrNotRunning
	}
	return m.parts, nil
}

// Store is the catalog; nil unless the member runs.
func (m *Member) Store() *catalog.Store {
	if p, err := m.running(); err == nil {
		return p.Store
	}
	return nil
}

// Client is the client of etcd; nil unless the member runs.
func (m *Member) Client() *clientv3.Client {
	if p, err := m.running(); err == nil {
		return p.Client
	}
	return nil
}

// NewClient makes another client of etcd, with connections of its own. The caller closes it.
func (m *Member) NewClient() (*clientv3.Client, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	return etcd.NewClient(p.Credentials, p.Client.Endpoints(), &m.servers)
}

// NewClientFor is NewClient for a simulated server. The client presents a new certificate that is
// issued for that server, so voters treat its requests according to the server's roles.
func (m *Member) NewClientFor(ctx context.Context, s *argonv1.Server) (*clientv3.Client, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	creds, err := certs.IssueCredentials(ctx, p, s, m.opts.Now())
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for server %s: %w", s.GetMeta().GetId(), err)
	}
	return etcd.NewClient(creds, p.Client.Endpoints(), &m.servers)
}

// Server reads this server's record.
func (m *Member) Server(ctx context.Context) (*argonv1.Server, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	return p.Store.Servers.Get(ctx, p.Identity.ServerID)
}

// ServerTLS is for this server's listeners: TLS 1.3, client certificates of
// this cluster only. Call it after the server was configured; nil before.
func (m *Member) ServerTLS(clients tls.ClientAuthType, protocols ...string) *tls.Config {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.creds == nil {
		return nil
	}
	return m.creds.ServerTLS(clients, protocols)
}

// KeyPin is the SHA-256 of this server's public key, in base64: what tools that
// know no authority can check a server by (RFC 7469, section 2.4). Empty before
// the server was configured.
func (m *Member) KeyPin() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.creds == nil {
		return ""
	}
	sum := sha256.Sum256(m.creds.Bundle().Certificate.Leaf.RawSubjectPublicKeyInfo)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// ClientTLS is for connections to one server of the cluster: it accepts no
// other at that address. nil before the server was configured.
func (m *Member) ClientTLS(serverID string, protocols ...string) *tls.Config {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.creds == nil {
		return nil
	}
	return m.creds.ClientTLS(serverID, protocols)
}

// PeerTLS is for both ends of connections between servers of the cluster: each accepts any
// other one that is not confined, and nobody else. nil before the server was configured.
func (m *Member) PeerTLS() *tls.Config {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.creds == nil {
		return nil
	}
	return m.creds.PeerTLS()
}

func (m *Member) etcdConfig(id *identity.Server) etcd.Config {
	c := etcd.Config{
		Dir: m.dir, Data: m.dir.CatalogData(), ClusterID: id.ClusterID, ServerID: id.ServerID,
		Address: id.Address, Ports: id.Ports,
		Peers:     id.ServerID + "=" + identity.URL(id.Address, id.Ports.Peer),
		Heartbeat: m.opts.Heartbeat, Election: m.opts.Election, Quota: m.opts.CatalogQuota,
	}
	m.confinement.ProtectCatalog(&c)
	return c
}

// RunsEtcd reports whether this server keeps a part of the catalog now.
func (m *Member) RunsEtcd() bool { return m.seat.Running() }

// KeepsCatalog reports whether this server has a copy of the catalog, as one that
// votes or learns to.
func (m *Member) KeepsCatalog() bool {
	id, _ := m.seat.ID()
	return id != 0
}

// Known is how many servers of the cluster this one remembers.
// One that has just joined knows only where they are.
func (m *Member) Known() int { return max(len(m.about().Servers), len(m.about().Endpoints)) }

// Confined reports whether this server lacks the vote role.
func (m *Member) Confined() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.creds != nil && m.creds.Confined()
}

// Pending returns the limit on unauthenticated connections that all ports of this server share.
func (m *Member) Pending() *peerlimit.Pending { return m.confinement.Pending }

// Removed is closed when a voter has refused this server as one that was removed; nil unless the member runs.
// Manager.Run sees to that, but needs a view, which such a server may never get.
func (m *Member) Removed() <-chan struct{} {
	if p, err := m.running(); err == nil {
		return p.Credentials.Removed.Done
	}
	return nil
}
