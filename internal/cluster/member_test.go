package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/boottime"
)

func TestJoin(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	used := a.token(time.Hour)
	b := w.server()
	if err := b.joinWith(used, "s2"); err != nil {
		t.Fatal(err)
	}
	b.up()
	b.checkWritable()

	other := newTestCluster(t).first()
	foreign := other.token(time.Hour)
	expired := a.token(time.Nanosecond)
	damaged := a.token(time.Hour)
	damaged = damaged[:len(damaged)-3]
	stranger := admission.NewToken(sha256Of(t, a)).String()
	c := w.server()
	for _, tt := range []struct{ name, token, server, want string }{
		{"no token", "hello", "s3", "not an Argon join token"},
		{"damaged", damaged, "s3", "malformed"},
		{"used", used, "s3", "already used"},
		{"expired", expired, "s3", "expired"},
		{"token of another cluster", foreign, "s3", "another cluster"},
		{"unknown token", stranger, "s3", "unknown to this cluster"},
		{"duplicate name", a.token(time.Hour), "s2", "exists"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			err := c.joinWith(tt.token, tt.server)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Fatalf("got %v, want %q", err, tt.want)
			}
			if left, _ := os.ReadDir(c.options.Dir); len(left) > 0 {
				t.Errorf("files left in the data directory: %v", left)
			}
		})
	}
	if list, err := a.member.Store().Servers.List(t.Context()); err != nil || len(list) != 2 {
		t.Errorf("%d servers, %v", len(list), err)
	}
	// The failed attempts do not prevent a successful join.
	if err := c.joinWith(a.token(time.Hour), "s3"); err != nil {
		t.Fatal(err)
	}
	if err := c.joinWith(a.token(time.Hour), "s4"); !errors.Is(err, ErrConfigured) {
		t.Errorf("second join: got %v, want ErrConfigured", err)
	}
}

func sha256Of(t *testing.T, s *testServer) [32]byte {
	t.Helper()
	return pki.FingerprintOf(s.member.creds.Bundle().CA())
}

func TestDirectories(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	a.down()
	file := filepath.Join(a.options.Dir, "server.json")
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		make func() error
		want string
	}{
		{"newer version", func() error {
			return os.WriteFile(file, []byte(strings.Replace(string(good), `"schema": 1`, `"schema": 99`, 1)), 0o600)
		}, "layout version 99"},
		{"damaged", func() error { return os.WriteFile(file, good[:len(good)/2], 0o600) }, "is corrupt"},
		{"missing identity", func() error { return os.Remove(file) }, "no server.json"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if err := tt.make(); err != nil {
				t.Fatal(err)
			}
			if _, err := Open(a.options); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
	if err := os.WriteFile(file, good, 0o600); err != nil {
		t.Fatal(err)
	}
	moved := a.options
	moved.Address = w.prefix + "200"
	if m, err := Open(moved); err != nil {
		t.Errorf("open with a new address: %v", err)
	} else if address, _ := m.Address(); address != moved.Address {
		t.Errorf("address = %s, want the new one", address)
	}
	moved.Ports.Peer = 9999
	if _, err := Open(moved); err == nil || !strings.Contains(err.Error(), "--peer-port 7442") {
		t.Errorf("open with a new port: %v", err)
	}
	// A server must refuse to open a catalog that has a newer schema version.
	a.open()
	a.up()
	key := "/argon/schema"
	res, err := a.member.Client().Get(t.Context(), key)
	if err != nil || len(res.Kvs) != 1 {
		t.Fatalf("%d keys %s, %v", len(res.Kvs), key, err)
	}
	if _, err := a.member.Client().Put(t.Context(), key, "99"); err != nil {
		t.Fatal(err)
	}
	a.down()
	a.open()
	if err := a.member.Start(t.Context()); !errors.Is(err, catalog.ErrSchema) {
		t.Errorf("start with a newer schema: got %v, want ErrSchema", err)
	}
}

// TestVotersFollowServers checks that the number of voters grows with the cluster, that a lost
// voter is replaced, and that the cluster stays available throughout.
func TestVotersFollowServers(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	w.waitVoters(a, a)
	b := w.join()
	w.waitVoters(a, a)
	c := w.join()
	w.waitVoters(a, a, b, c)
	d := w.join()
	b.checkWritable()
	b.down()
	a.checkWritable()
	w.waitVoters(a, a, c, d)

	// The server returns and finds that it is no longer a voter.
	b.open()
	b.up()
	b.checkWritable()
	w.waitVoters(b, a, c, d)
	w.until("the former voter to delete its data", func() error {
		if id, _ := b.member.catalogEtcd.ID(); id != 0 || identity.Exists(b.member.dir.CatalogData()) {
			return errNotYet
		}
		return nil
	})
	e := w.join()
	w.waitVoters(e, a, b, c, d, e)
	// The cluster does not depend on the first server.
	a.down()
	for _, s := range []*testServer{b, c, d, e} {
		s.checkWritable()
	}
}

// TestQuorumIsLostAndReturns stops a quorum of voters and restarts them in a different order.
func TestQuorumIsLostAndReturns(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	for range 2 {
		a.down()
		c.down()
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		if _, err := b.member.Store().Servers.Get(ctx, b.member.ID()); err == nil {
			t.Error("read succeeded with one of three voters")
		}
		cancel()
		c.open()
		c.up()
		b.checkWritable()
		a.open()
		a.up()
		w.waitVoters(a, a, b, c)
		a, b, c = b, c, a
	}
}

// TestStopWithoutAQuorum checks that a voter can be stopped while it waits for quorum.
func TestStopWithoutAQuorum(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	for _, s := range []*testServer{a, b, c} {
		s.down()
	}
	a.open()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- a.member.Start(ctx) }()
	select {
	case err := <-ended:
		if err == nil {
			t.Error("Start succeeded with one of three voters")
		}
	case <-time.After(timeout):
		t.Fatal("Start did not return")
	}
}

// TestHalfJoinedEtcd kills a server just before its etcd member joins the etcd cluster. After a
// restart, that member must not bootstrap a separate cluster.
func TestHalfJoinedEtcd(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	b.down()
	if err := os.MkdirAll(filepath.Join(b.member.dir.CatalogData(), "member", "snap"), 0o700); err != nil {
		t.Fatal(err)
	}
	b.open()
	b.up()
	b.checkWritable()
	if id, _ := b.member.catalogEtcd.ID(); id != 0 {
		t.Errorf("server runs etcd member %x, want none", id)
	}
	c := w.join()
	w.waitVoters(a, a, b, c)
}

// TestVoterKeepsItsData checks that a voter keeps its etcd data if etcd stops and cannot be
// restarted immediately. An etcd member that lost its data would forget its Raft votes, and could
// vote twice in one term.
func TestVoterKeepsItsData(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	b.cancel()
	b.loops.Wait()
	b.cancel = nil
	mark := filepath.Join(b.member.dir.CatalogData(), "member", "mark")
	if err := os.WriteFile(mark, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	parts, err := b.member.activeSession()
	if err != nil {
		t.Fatal(err)
	}
	b.member.catalogEtcd.Stop()
	busy, err := net.Listen("tcp", net.JoinHostPort(b.options.Address, "7442"))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := b.member.Membership.FollowCatalog(t.Context(), parts, b.view.State()); err == nil {
			t.Error("etcd started although its port is in use")
		}
	}
	_ = busy.Close()
	if err := b.member.Membership.FollowCatalog(t.Context(), parts, b.view.State()); err != nil {
		t.Fatal(err)
	}
	if !identity.Exists(mark) {
		t.Error("etcd data was deleted")
	}
	w.waitVoters(a, a, b, c)
}

// TestOnlyVoterIsRemoved checks that if the only voter is removed while it is running, it keeps
// serving until another server replaces it.
func TestOnlyVoterIsRemoved(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	id, _ := a.member.catalogEtcd.ID()
	rec, err := a.member.Server(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := b.member.Store().Servers.Delete(t.Context(), rec); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if err := a.view.Sync(ctx); err != nil {
		t.Fatal(err)
	}
	if err := a.member.Membership.Run(ctx, a.view); !errors.Is(err, identity.ErrRemoved) {
		t.Errorf("got %v", err)
	}
	a.down()
	w.waitVoters(b, b)
	list, err := b.member.Client().MemberList(ctx)
	if err != nil || len(list.Members) != 1 || list.Members[0].ID == id {
		t.Errorf("members %v, %v", list, err)
	}
}

// handshake performs a TLS handshake between the two configurations and returns the client's error.
func handshake(t *testing.T, server, client *tls.Config) error {
	t.Helper()
	ln, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	served := make(chan struct{})
	go func() {
		defer close(served)
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		if conn.(*tls.Conn).Handshake() == nil {
			_, _ = conn.Write([]byte("x"))
		}
	}()
	defer func() { <-served }()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	// In TLS 1.3, a rejected client certificate is reported on the first read.
	_, err = io.ReadFull(tls.Client(conn, client), make([]byte, 1))
	return err
}

func TestTLS(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	x := newTestCluster(t).first()
	clients := func(s *testServer) *tls.Config { return s.member.ServerTLS(tls.RequireAndVerifyClientCert) }
	nobody := &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
	old := b.member.ClientTLS(a.member.ID())
	old.MinVersion, old.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	for _, tt := range []struct {
		name           string
		server, client *tls.Config
		good           bool
	}{
		{"same cluster", clients(a), b.member.ClientTLS(a.member.ID()), true},
		{"wrong server at the address", clients(a), b.member.ClientTLS(b.member.ID()), false},
		{"server from another cluster", clients(x), b.member.ClientTLS(x.member.ID()), false},
		{"client from another cluster", clients(a), x.member.ClientTLS(""), false},
		{"client without a certificate", clients(a), nobody, false},
		{"old TLS version", clients(a), old, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if err := handshake(t, tt.server, tt.client); (err == nil) != tt.good {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestClientCertificate(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	key, certPEM := a.issueClient("alice")
	keyPEM, err := pki.EncodeKey(key)
	if err != nil {
		t.Fatal(err)
	}
	own, err := tls.X509KeyPair([]byte(certPEM), keyPEM)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(a.member.creds.Bundle().CA())
	var seen pki.Identity
	server := a.member.ServerTLS(tls.RequireAndVerifyClientCert)
	server.VerifyConnection = func(state tls.ConnectionState) (err error) {
		seen, err = pki.PeerIdentity(state)
		return err
	}
	if err := handshake(t, server, &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: pool, ServerName: a.options.Address, MinVersion: tls.VersionTLS13}); err != nil {
		t.Fatal(err)
	}
	if seen.Kind != pki.KindClient || seen.ID != "alice" {
		t.Errorf("peer identity = %+v", seen)
	}
	// etcd must reject a client that presents an administrator's certificate in place of a server
	// certificate.
	bundle, creds := *a.member.creds.Bundle(), &pki.Credentials{Superseded: pki.NewSignal()}
	bundle.Certificate = own
	creds.Current.Store(&bundle)
	cli, err := etcd.NewClient(creds, []string{identity.URL(a.options.Address, 7443)}, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := cli.Get(ctx, "/argon/schema"); err == nil {
		t.Error("an administrator's certificate could read the catalog directly")
	}
}

// TestLease checks that the lease deadline that a server computes is never later than the lease's
// expiry in etcd. It also checks that a lost lease is replaced.
func TestLease(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	renewed := func() int {
		a.mu.Lock()
		defer a.mu.Unlock()
		return len(a.leases)
	}
	w.until("three renewals", func() error {
		if renewed() < 3 {
			return errNotYet
		}
		return nil
	})
	a.mu.Lock()
	for i, until := range a.leases {
		if latest := boottime.Now() + 3*time.Second; until > latest {
			t.Errorf("renewal %d: deadline %v is too late at %v", i, until, boottime.Now())
		}
		if i > 0 && until < a.leases[i-1] {
			t.Errorf("renewal %d moves the deadline back", i)
		}
	}
	a.mu.Unlock()

	id := a.member.Lease.ID()
	if _, err := a.member.Client().Revoke(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	w.until("a new lease", func() error {
		now := a.member.Lease.ID()
		list, err := a.member.Client().Leases(t.Context())
		if err != nil || now == id || now == 0 || len(list.Leases) != 1 {
			return errNotYet
		}
		return nil
	})
}

// TestHoldLease checks that a planned daemon restart extends the server's lease. After the restart,
// a normal, shorter lease replaces the extended one. The supervisor must be told the new deadline
// before that happens. Jumps in the wall clock must have no effect.
func TestHoldLease(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	ttl := func() int {
		if err := a.view.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		return int(a.view.State().Leases.Get(a.member.ID()).GetTtl().AsDuration() / time.Second)
	}
	w.until("the default lease", func() error {
		if ttl() != 3 {
			return errNotYet
		}
		return nil
	})
	a.clockSkew.Store(int64(-24 * time.Hour)) // Step the wall clock.
	var until time.Duration
	before := boottime.Now()
	if err := a.member.Lease.Hold(t.Context(), 15*time.Second, func(u time.Duration) { until = u }); err != nil {
		t.Fatal(err)
	}
	if early, late := before+14*time.Second, boottime.Now()+15*time.Second; until < early || until > late {
		t.Errorf("held until %v, want %v to %v", until, early, late)
	}
	if got := ttl(); got != 15 {
		t.Errorf("published lease TTL = %d s, want 15", got)
	}
	// Simulate the restarted daemon.
	a.clockSkew.Store(int64(24 * time.Hour))
	ctx, cancel := context.WithCancel(t.Context())
	limited := errors.New("not limited")
	err := a.member.Lease.Keep(ctx, a.view, func(u time.Duration) error {
		limited = nil
		if latest := boottime.Now() + 3*time.Second; u > latest {
			limited = fmt.Errorf("limited to %v, want at most %v", u, latest)
		}
		if got := ttl(); got != 15 {
			limited = fmt.Errorf("lease TTL of %d s was published before the supervisor was notified", got)
		}
		return nil
	}, func(time.Duration) { cancel() })
	if err = errors.Join(err, limited); err != nil {
		t.Error(err)
	}
	if got := ttl(); got != 3 {
		t.Errorf("final published lease TTL = %d s, want 3", got)
	}
}

// TestLeaseTTLChange checks that a new lease TTL takes effect immediately. A shorter TTL takes
// effect only after the supervisor has been notified.
func TestLeaseTTLChange(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	for _, want := range []time.Duration{8 * time.Second, 4 * time.Second} {
		_, err := a.member.Store().ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.Settings = &argonv1.Settings{Lease: durationpb.New(want)} })
		if err != nil {
			t.Fatal(err)
		}
		w.until("a lease with the new TTL", func() error {
			if a.view.State().Leases.Get(a.member.ID()).GetTtl().AsDuration() != want {
				return errNotYet
			}
			return nil
		})
	}
}

// TestSettings checks that explicit settings are kept and that unset ones get defaults.
func TestSettings(t *testing.T) {
	seconds := func(n int) *durationpb.Duration { return durationpb.New(time.Duration(n) * time.Second) }
	explicit := &argonv1.Settings{Lease: seconds(5), ReplicaGrace: seconds(6), VoterGrace: seconds(7), ScrubInterval: seconds(8), ScrubOff: true, CpuOvercommit: 9, Balance: argonv1.Balance_BALANCE_OFF}
	if got := withDefaults(explicit); !proto.Equal(got, explicit) {
		t.Errorf("withDefaults(%v) = %v", explicit, got)
	}
	if got, want := withDefaults(nil), (&argonv1.Settings{Lease: seconds(3), ReplicaGrace: seconds(600), VoterGrace: seconds(60)}); !proto.Equal(got, want) {
		t.Errorf("withDefaults(nil) = %v", got)
	}
}

// TestKnownAfterJoin checks that a newly joined server knows the cluster's size before it reads the
// whole catalog.
func TestKnownAfterJoin(t *testing.T) {
	if m := (&Member{identity: &identity.Server{Endpoints: make([]string, 19)}}); m.KnownServers() != 19 {
		t.Errorf("known servers = %d, want 19", m.KnownServers())
	}
}
