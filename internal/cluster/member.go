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
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
)

// Errors that callers decide by.
var (
	// ErrConfigured: the directory belongs to a cluster already.
	ErrConfigured = errors.New("this server is part of a cluster already")
	// ErrUnconfigured: init or join comes first.
	ErrUnconfigured = errors.New("this server is not part of a cluster: run `argon init` or `argon join`")
	// ErrRemoved: the cluster does not know this server any more.
	ErrRemoved = errors.New("this server was removed from its cluster")
	// ErrLayout: another version of argon has to be installed.
	ErrLayout = errors.New("is not for this version of argon")
	// ErrNotRunning: Start comes first, or Stop came.
	ErrNotRunning = errors.New("this server has not started")
)

// Ports are those of a server, on its one address.
type Ports struct {
	API  int `json:"api"`
	Data int `json:"data"`
	Peer int `json:"peer"`
	Etcd int `json:"etcd"`
}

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
	Ports Ports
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
	runID string
	opts  Options
	dir   directory
	lease leaseState
	// servers is how many the cluster has, as far as is known.
	servers atomic.Int64

	// setup is held during init, join, Start and Stop.
	setup sync.Mutex
	// admitting is taken while another server is admitted.
	admitting chan struct{}

	mu       sync.Mutex
	identity *identity
	creds    *credentials
	parts    *parts
	// learnedNews is closed when another server is found elsewhere.
	learnedNews chan struct{}

	// seat is the one in the catalog's etcd, keys that in the programs'.
	seat, keys seat
	// keysURLs is where the others were when keys was started; for RunVoters alone.
	keysURLs map[string]string
	// confinement guards both.
	confinement confinement
}

// parts are what there is between Start and Stop.
type parts struct {
	id     *identity
	creds  *credentials
	client *clientv3.Client
	keys   keysClient
	store  *catalog.Store
	// cluster is as it was at the start.
	cluster *argonv1.Cluster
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
		opts.CatalogQuota = catalogQuota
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
	m := &Member{runID: catalog.NewID(), opts: opts, dir: directory(opts.Dir), admitting: make(chan struct{}, 1)}
	m.seat.log, m.seat.data, m.keys.log = opts.Log, m.dir.etcd(), opts.Log
	m.confinement.init(opts.Log)
	if err := errors.Join(m.dir.settleStaged(), m.dir.clearCopying()); err != nil {
		return nil, err
	}
	id, creds, err := m.dir.load()
	if err != nil {
		return nil, err
	}
	if id != nil {
		if err := m.dir.checkSuperseded(id); err != nil {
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

// checkPorts refuses a change of what others know.
func checkPorts(id *identity, ports Ports) error {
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
func (m *Member) Address() (string, Ports) {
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
		return ErrUnconfigured
	}
	changed := *m.identity
	changed.Address = address
	if err := m.dir.saveIdentity(&changed); err != nil {
		return err
	}
	m.identity = &changed
	return nil
}

func (m *Member) about() identity {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.identity == nil {
		return identity{}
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
		return ErrUnconfigured
	}
	// Only now: what listens before has found that the address is this host's.
	if err := m.dir.saveIdentity(id); err != nil {
		return err
	}
	whole, err := hasEtcd(m.dir.etcd())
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
				m.seat.stop()
			}
		}()
	}
	if err := m.renewEnded(ctx, creds); err != nil {
		return err
	}
	m.mu.Lock()
	endpoints := m.endpointsLocked()
	m.mu.Unlock()
	cli, err := newEtcdClient(creds, endpoints, &m.servers)
	if err != nil {
		return err
	}
	p := &parts{id: id, creds: creds, client: cli}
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
	for _, w := range append(slices.Clone(id.Servers), id.self()) {
		urls[w.ServerID] = urlString(w.Address, w.Ports.Peer)
	}
	if err := readdressMembers(m.dir.etcd(), urls); err != nil {
		return err
	}
	return m.seat.start(ctx, m.etcdConfig(&id))
}

const (
	openAttempt = 5 * time.Second
	openPause   = 100 * time.Millisecond
)

// open opens the catalog as soon as a majority answers, and checks that this
// server belongs to it. Meanwhile it looks for the others, which may have moved.
//
// news is from before etcd was told where they are: what is learned while etcd starts would be
// missed otherwise, and nobody says it twice.
func (m *Member) open(ctx context.Context, p *parts, news <-chan struct{}) error {
	seeking, found := context.WithCancel(ctx)
	var seeker sync.WaitGroup
	seeker.Go(func() { m.seek(seeking) })
	defer seeker.Wait()
	defer found()
	for {
		err := p.tryOpenUntil(ctx, news)
		if isClosed(p.creds.superseded.told) {
			return m.noteSuperseded()
		}
		if isClosed(p.creds.removed.told) {
			return p.belongs(nil)
		}
		retry := catalog.Unavailable(err) || errors.Is(err, errConfined) // The next attempt uses the typed calls.
		if err == nil || !retry && !errors.Is(err, context.DeadlineExceeded) && !isClosed(news) || ctx.Err() != nil {
			return err
		}
		if isClosed(news) {
			news = m.whenLearned()
			m.mu.Lock()
			p.client.SetEndpoints(m.endpointsLocked()...)
			m.mu.Unlock()
			if err := m.restartLoneEtcd(ctx); err != nil {
				return err
			}
		}
		if err := backoff.Sleep(ctx, openPause); err != nil {
			return err
		}
	}
}

// restartLoneEtcd starts an etcd that has no leader anew, so that it looks for the
// others where they are now.
func (m *Member) restartLoneEtcd(ctx context.Context) error {
	if !m.seat.alone() {
		return nil
	}
	m.seat.stop()
	return m.startKnownEtcd(ctx)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// untilClosed is a context that ends early when stop is closed. The caller calls end.
func untilClosed(ctx context.Context, stop <-chan struct{}) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		select {
		case <-stop:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, func() { cancel(); watching.Wait() }
}

// tryOpenUntil is an attempt that ends early when stop is closed.
func (p *parts) tryOpenUntil(ctx context.Context, stop <-chan struct{}) error {
	ctx, cancel := context.WithTimeout(ctx, openAttempt)
	defer cancel()
	ctx, end := untilClosed(ctx, stop)
	defer end()
	return p.tryOpen(ctx)
}

func (p *parts) tryOpen(ctx context.Context) error {
	store, err := catalog.OpenConfinable(ctx, p.client, p.remote)
	if err != nil {
		return err
	}
	c, err := store.Cluster(ctx)
	if err != nil {
		return err
	}
	if c.GetId() != p.id.ClusterID {
		return fmt.Errorf("this server belongs to cluster %s, but its etcd holds cluster %s: restore its directory, or choose another with --dir", p.id.ClusterID, c.GetId())
	}
	s, err := store.Servers.Get(ctx, p.id.ServerID)
	if err != nil && !errors.Is(err, catalog.ErrNotFound) {
		return err
	}
	if err := p.belongs(s); err != nil {
		return err
	}
	p.store, p.cluster = store, c
	return nil
}

// belongs is ErrRemoved unless the record, which is nil if there is none, is
// that of this server as it joined.
func (p *parts) belongs(s *argonv1.Server) error {
	if s.GetCertificateSerial() == p.creds.now().who.Serial {
		return nil
	}
	return fmt.Errorf("%w %s: empty its directory and run `argon join` to add it again", ErrRemoved, p.id.ClusterName)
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
		err = errors.Join(p.client.Close(), p.keys.close())
	}
	m.keys.stop()
	m.seat.stop()
	return err
}

// Crash stops the catalog's etcd without handing its lead to another member, for simulations. Stop
// must follow.
func (m *Member) Crash() {
	if e := m.seat.leading(); e != nil {
		e.etcd.Server.HardStop()
	}
}

// running is what there is between Start and Stop. ErrNotRunning.
func (m *Member) running() (*parts, error) {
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
		return p.store
	}
	return nil
}

// Client is the client of etcd; nil unless the member runs.
func (m *Member) Client() *clientv3.Client {
	if p, err := m.running(); err == nil {
		return p.client
	}
	return nil
}

// NewClient makes another client of etcd, with connections of its own. The caller closes it.
func (m *Member) NewClient() (*clientv3.Client, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	return newEtcdClient(p.creds, p.client.Endpoints(), &m.servers)
}

// NewClientFor is NewClient for a simulated server. The client presents a new certificate that is
// issued for that server, so voters treat its requests according to the server's roles.
func (m *Member) NewClientFor(ctx context.Context, s *argonv1.Server) (*clientv3.Client, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	creds, err := p.issueCredentials(ctx, s, m.opts.Now())
	if err != nil {
		return nil, fmt.Errorf("issue a certificate for server %s: %w", s.GetMeta().GetId(), err)
	}
	return newEtcdClient(creds, p.client.Endpoints(), &m.servers)
}

// Server reads this server's record.
func (m *Member) Server(ctx context.Context) (*argonv1.Server, error) {
	p, err := m.running()
	if err != nil {
		return nil, err
	}
	return p.store.Servers.Get(ctx, p.id.ServerID)
}

// ServerTLS is for this server's listeners: TLS 1.3, client certificates of
// this cluster only. Call it after the server was configured; nil before.
func (m *Member) ServerTLS(clients tls.ClientAuthType, protocols ...string) *tls.Config {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.creds == nil {
		return nil
	}
	return m.creds.server(clients, protocols)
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
	sum := sha256.Sum256(m.creds.now().own.Leaf.RawSubjectPublicKeyInfo)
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
	return m.creds.client(serverID, protocols)
}

// PeerTLS is for both ends of connections between servers of the cluster: each accepts any
// other one that is not confined, and nobody else. nil before the server was configured.
func (m *Member) PeerTLS() *tls.Config {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.creds == nil {
		return nil
	}
	return m.creds.both()
}

func (m *Member) etcdConfig(id *identity) etcdConfig {
	return etcdConfig{
		dir: m.dir, data: m.dir.etcd(), clusterID: id.ClusterID, serverID: id.ServerID,
		address: id.Address, ports: id.Ports,
		peers:     id.ServerID + "=" + urlString(id.Address, id.Ports.Peer),
		heartbeat: m.opts.Heartbeat, election: m.opts.Election, quota: m.opts.CatalogQuota,
		guards: m.confinement.options(id.ServerID), started: &m.confinement.etcd,
		services: m.confinement.gateway.Register, limits: m.confinement.limits, pending: m.confinement.pending,
	}
}

// RunsEtcd reports whether this server keeps a part of the catalog now.
func (m *Member) RunsEtcd() bool { return m.seat.runs() }

// KeepsCatalog reports whether this server has a copy of the catalog, as one that
// votes or learns to.
func (m *Member) KeepsCatalog() bool {
	id, _ := m.seat.member()
	return id != 0
}

// Known is how many servers of the cluster this one remembers.
// One that has just joined knows only where they are.
func (m *Member) Known() int { return max(len(m.about().Servers), len(m.about().Endpoints)) }
