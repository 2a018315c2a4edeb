package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/durationpb"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/test/memory"
)

func TestMain(m *testing.M) {
	memory.Use()
	// etcd never closes the HTTP clients that it uses for its peers. The goroutines at both ends of
	// an idle connection may therefore keep running after etcd has stopped.
	var options []goleak.Option
	for _, f := range []string{
		"net/http.(*persistConn).readLoop", "net/http.(*persistConn).writeLoop",
		"net/http.(*conn).serve", "net/http.(*connReader).backgroundRead",
	} {
		options = append(options, goleak.IgnoreAnyFunction(f))
	}
	goleak.VerifyTestMain(m, options...)
}

const timeout = time.Minute // detects hangs; not a performance bound

// testCluster is a set of servers in one process, each with a real etcd and real sockets.
type testCluster struct {
	t      *testing.T
	prefix string // prefix of the servers' addresses
	all    []*testServer
	quota  int64 // catalog quota; 0 means the default
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	w := &testCluster{t: t, prefix: fmt.Sprintf("127.%d.%d.", 64+rand.IntN(128), rand.IntN(256))}
	// Call TempDir before registering this test cluster's cleanup, because cleanups run in reverse
	// order. The first TempDir call registers the cleanup that removes the directories, and that
	// cleanup must run last. etcd exits the process if its directory is removed while it is
	// running.
	t.TempDir()
	t.Cleanup(func() {
		// Stop all servers concurrently. If they stopped one at a time, the last servers would
		// block waiting for quorum.
		var wg sync.WaitGroup
		for _, s := range w.all {
			wg.Go(s.down)
		}
		wg.Wait()
	})
	return w
}

// testServer is one server of a testCluster.
type testServer struct {
	w       *testCluster
	options Options
	member  *Member

	ctx    context.Context
	cancel context.CancelFunc
	loops  sync.WaitGroup
	view   *catalog.View
	// served holds the server's catalog view, for use by the API handlers.
	served atomic.Pointer[catalog.View]

	// clockSkew is the offset of the server's wall clock, in nanoseconds.
	clockSkew atomic.Int64
	// leading is set while the server runs the leader's loops.
	leading atomic.Bool

	mu     sync.Mutex
	leases []time.Duration // the lease expiry at each renewal
}

// server creates an unconfigured server.
func (w *testCluster) server() *testServer {
	w.t.Helper()
	s := &testServer{w: w, options: Options{
		Dir: w.t.TempDir(), Address: fmt.Sprintf("%s%d", w.prefix, len(w.all)+1),
		Ports:    identity.Ports{API: 7440, Data: 7441, Peer: 7442, Etcd: 7443},
		Capacity: &argonv1.Resources{Cpus: 1, MemoryBytes: 1 << 30, DiskBytes: 1 << 30},
		// Use long timeouts. Up to five etcd members share a CPU, possibly with other tests, and
		// slowness must not trigger an election.
		Heartbeat: 150 * time.Millisecond, Election: 1500 * time.Millisecond,
		CatalogQuota: w.quota,
		Log:          slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError})),
	}}
	s.options.Now = func() time.Time { return time.Now().Add(time.Duration(s.clockSkew.Load())) }
	w.all = append(w.all, s)
	s.open()
	return s
}

func (s *testServer) open() {
	s.w.t.Helper()
	m, err := Open(s.options)
	if err != nil {
		s.w.t.Fatal(err)
	}
	s.member = m
}

// up starts the server's API, its cluster.Member, and the background loops that the daemon would
// run.
func (s *testServer) up() {
	s.w.t.Helper()
	s.serve()
	s.join()
}

// serve starts the server's API. Other servers can reach the API even before this server has
// connected to its cluster.
func (s *testServer) serve() {
	s.w.t.Helper()
	s.ctx, s.cancel = context.WithCancel(context.Background())
	listener, err := net.Listen("tcp", net.JoinHostPort(s.options.Address, "7440"))
	if err != nil {
		s.w.t.Fatal(err)
	}
	api := s.api()
	s.loops.Go(func() {
		_ = api.Serve(tls.NewListener(listener, s.member.ServerTLS(tls.VerifyClientCertIfGiven, "h2")))
	})
	s.loops.Go(func() { <-s.ctx.Done(); _ = api.Close() })
}

// join starts the server's cluster.Member and its background loops.
func (s *testServer) join() {
	s.w.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, timeout)
	defer cancel()
	if err := s.member.Start(ctx); err != nil {
		s.w.t.Error(err)
		return
	}
	s.view = catalog.NewView(s.member.Store(), s.options.Log).From(catalog.Source{
		ServerID: s.member.ID(), Whole: func(*catalog.State) bool { return !s.member.Confined() }, Follow: s.follow,
	})
	s.served.Store(s.view)
	ctx = s.ctx
	for _, loop := range []func() error{
		func() error { return s.view.Run(ctx) },
		func() error { return s.member.Lease.Keep(ctx, s.view, nil, s.renewed) },
		func() error { return s.member.Membership.Run(ctx, s.view) },
		func() error { return s.member.Maintenance.Run(ctx, s.view) },
		func() error { return s.member.Renewer.Run(ctx, s.view) },
		func() error {
			if s.member.Confined() {
				return nil
			}
			return s.member.Election.Lead(ctx, s.view, func(ctx context.Context) error {
				s.leading.Store(true)
				defer s.leading.Store(false)
				var all sync.WaitGroup
				defer all.Wait()
				all.Go(func() { _ = s.member.Discovery.IntroduceToLostServers(ctx, s.view) })
				all.Go(func() { _ = s.member.Issuer.RunCARotation(ctx, s.view) })
				return s.member.Membership.Lead(ctx, s.view)
			})
		},
	} {
		s.loops.Go(func() { _ = loop() })
	}
}

func (s *testServer) renewed(until time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leases = append(s.leases, until)
}

// admissionService implements the API methods that a server calls to join the cluster.
type admissionService struct {
	argonv1connect.UnimplementedClusterServiceHandler
	member *Member
}

func (a admissionService) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	res, err := a.member.Admission.Admit(ctx, req)
	if err != nil {
		return nil, connect.NewError(connect.CodePermissionDenied, err)
	}
	return res, nil
}

func (a admissionService) RenewCertificate(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	return a.member.Issuer.Renew(ctx, req)
}

// BackupCluster serves the automatic backups of non-voting servers.
func (a admissionService) BackupCluster(ctx context.Context, _ *argonv1.BackupClusterRequest, to *connect.ServerStream[argonv1.BackupClusterResponse]) error {
	return a.member.Backups.Backup(ctx, true, func(b []byte) error { return to.Send(&argonv1.BackupClusterResponse{Data: b}) })
}

// discoveryService is the part of the API that server discovery needs.
type discoveryService struct {
	peerv1connect.UnimplementedPeerServiceHandler
	member *Member
}

type peerKey struct{}

func (i discoveryService) Introduce(ctx context.Context, req *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
	who, err := pki.PeerIdentity(*ctx.Value(peerKey{}).(*tls.ConnectionState))
	if err != nil {
		return nil, err
	}
	res, err := i.member.Discovery.Introduce(who, req)
	if err != nil {
		return nil, connect.NewError(connect.CodePermissionDenied, err)
	}
	return res, nil
}

// follow streams the catalog from another server, as a confined server must.
func (s *testServer) follow(ctx context.Context, at *argonv1.Server) (catalog.Stream, error) {
	transport := &http.Transport{TLSClientConfig: s.member.ClientTLS(at.GetMeta().GetId()), ForceAttemptHTTP2: true, DisableKeepAlives: true}
	api := &http.Client{Transport: client.WithCancellation(transport)}
	return peerv1connect.NewCatalogServiceClient(api, "https://"+identity.EndpointOf(at).APIAddress()).FollowCatalog(ctx)
}

// catalogService serves the catalog stream that testServer.follow opens.
type catalogService struct{ server *testServer }

func (c catalogService) FollowCatalog(ctx context.Context, stream *connect.BidiStream[peerv1.FollowCatalogRequest, peerv1.FollowCatalogResponse]) error {
	who, err := pki.PeerIdentity(*ctx.Value(peerKey{}).(*tls.ConnectionState))
	view := c.server.served.Load()
	if err != nil || view == nil {
		return errors.Join(err, errNotYet)
	}
	return view.Serve(ctx, who.ID, stream, stream)
}

func (s *testServer) api() *http.Server {
	mux := http.NewServeMux()
	mux.Handle(argonv1connect.NewClusterServiceHandler(admissionService{member: s.member}))
	mux.Handle(peerv1connect.NewPeerServiceHandler(discoveryService{member: s.member}))
	mux.Handle(peerv1connect.NewCatalogServiceHandler(catalogService{s}))
	var protocols http.Protocols
	protocols.SetHTTP2(true)
	known := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mux.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), peerKey{}, r.TLS)))
	})
	return &http.Server{Handler: known, Protocols: &protocols, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
}

// down stops the server, as a process exit would.
func (s *testServer) down() {
	if s.cancel != nil {
		s.cancel()
		s.loops.Wait()
		s.cancel = nil
	}
	_ = s.member.Stop()
}

// first creates a server and initializes the cluster on it.
func (w *testCluster) first() *testServer {
	w.t.Helper()
	return w.server().create()
}

// create makes an unconfigured server the first member of a cluster.
func (s *testServer) create() *testServer {
	w := s.w
	w.t.Helper()
	_, err := s.member.Init(w.t.Context(), &argonv1.InitRequest{
		ServerName: "s1", ClusterName: "test", Settings: &argonv1.Settings{VoterGrace: durationpb.New(time.Second)},
	})
	if err != nil {
		w.t.Fatal(err)
	}
	s.up()
	s.settle()
	return s
}

// join adds a server.
func (w *testCluster) join() *testServer {
	w.t.Helper()
	s := w.server()
	if err := s.joinWith(w.all[0].token(time.Hour), fmt.Sprintf("s%d", len(w.all))); err != nil {
		w.t.Fatal(err)
	}
	s.up()
	s.settle()
	return s
}

// settle waits until a running server has a view of the catalog and has saved the list of voters
// from that view.
func (s *testServer) settle() {
	s.w.t.Helper()
	s.w.until("view", func() error {
		if s.view.State() == nil || s != s.w.all[0] && len(s.member.currentIdentity().ShuffledVoters()) == 0 {
			return errNotYet
		}
		return nil
	})
}

func (s *testServer) token(ttl time.Duration, roles ...argonv1.Role) string {
	s.w.t.Helper()
	text, _, err := s.member.Admission.CreateToken(s.w.t.Context(), 1, ttl, roles...)
	if err != nil {
		s.w.t.Fatal(err)
	}
	return text
}

func (s *testServer) joinWith(token, name string, roles ...argonv1.Role) error {
	_, err := s.member.Join(s.w.t.Context(), &argonv1.JoinRequest{Address: s.w.all[0].options.Address, Token: token, ServerName: name, Roles: roles})
	return err
}

func (w *testCluster) until(what string, f func() error) {
	w.t.Helper()
	var err error
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if err = f(); err == nil {
			return
		}
	}
	w.t.Fatalf("%s: %v", what, err)
}

// waitVoters waits until exactly the given servers are voters, according to both the catalog
// records and the running etcd members.
func (w *testCluster) waitVoters(asked *testServer, servers ...*testServer) {
	w.t.Helper()
	w.until("the voters", func() error {
		ctx := w.t.Context() // the store bounds each request
		list, err := asked.member.Store().Servers.List(ctx)
		if err != nil {
			return err
		}
		var voters []string
		for _, s := range list {
			if s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
				voters = append(voters, s.GetMeta().GetName())
			}
		}
		if len(voters) != len(servers) {
			return fmt.Errorf("voters are %v", voters)
		}
		for _, s := range servers {
			rec, err := s.member.Server(ctx)
			if err != nil {
				return err
			}
			if id, failed := s.member.catalogEtcd.ID(); rec.GetMemberId() != id || id == 0 || failed {
				return fmt.Errorf("%s is recorded as member %x and runs member %x", s.member.Name(), rec.GetMemberId(), id)
			}
		}
		return nil
	})
}

// checkWritable checks that the server can write to the catalog.
func (s *testServer) checkWritable() {
	s.w.t.Helper()
	s.w.until(s.member.Name()+" can write", func() error {
		_, err := s.member.Store().Servers.Update(s.w.t.Context(), s.member.ID(), func(r *argonv1.Server) error {
			r.Version += "."
			return nil
		})
		return err
	})
}

var errNotYet = errors.New("not yet")
