package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// TestIntroductionLimitsTheResponse checks that the size of an Introduce response is limited. The
// leader sends that RPC to every server that has no lease, in order to exchange addresses. Any of
// those servers may be compromised.
func TestIntroductionLimitsTheResponse(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	voter := w.first()
	hostile := w.joinConfined(voter)
	self := &argonv1.ServerEndpoint{ServerId: hostile.member.ID(), Name: strings.Repeat("x", 2<<20)}
	api := httptest.NewUnstartedServer(connect.NewUnaryHandlerSimple(peerv1connect.PeerServiceIntroduceProcedure,
		func(context.Context, *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
			return &peerv1.IntroduceResponse{Self: self}, nil
		}))
	api.TLS = hostile.member.ServerTLS(tls.NoClientCert, "http/1.1")
	api.StartTLS()
	defer api.Close()
	if _, err := voter.member.Discovery.Meet(t.Context(), []string{api.Listener.Addr().String()}); connect.CodeOf(err) != connect.CodeResourceExhausted {
		t.Errorf("got %v, want the response refused for its size", err)
	}
}

// A compromised server must not be able to use an HTTP redirect to send the leader's requests to
// the leader's own loopback interface.
func TestIntroductionFollowsNoRedirects(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	voter := w.first()
	internal := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") }))
	defer internal.Close()
	api := httptest.NewUnstartedServer(http.RedirectHandler(internal.URL, http.StatusSeeOther))
	api.TLS = w.joinConfined(voter).member.ServerTLS(tls.NoClientCert, "http/1.1")
	api.StartTLS()
	defer api.Close()
	if _, err := voter.member.Discovery.Meet(t.Context(), []string{api.Listener.Addr().String()}); err == nil {
		t.Error("the introduction succeeded")
	}
}

// TestConfinedServerIsNotEtcdEndpoint checks that a confined server's address is never saved as an
// etcd endpoint. Otherwise the confined server could divert catalog requests to a different port of
// a voter. TLS would not detect that, because a voter uses the same certificate on all its ports.
func TestConfinedServerIsNotEtcdEndpoint(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	voter := w.first()
	hostile := w.joinConfined(voter)
	want := []string{identity.URL(voter.options.Address, voter.options.Ports.Etcd)}
	check := func(after string) {
		t.Helper()
		if got := voter.member.currentIdentity().Endpoints; !slices.Equal(got, want) {
			t.Errorf("after %s: got endpoints %v, want %v", after, got, want)
		}
	}
	w.until("the voter to save both endpoints", func() error {
		if len(voter.member.currentIdentity().Servers) < 2 {
			return errNotYet
		}
		return nil
	})
	check("the join")
	_, err := hostile.member.Discovery.Meet(t.Context(), []string{voter.options.Address})
	mustSucceed(t, err)
	check("the confined server's introduction")
	_, err = voter.member.Discovery.Meet(t.Context(), []string{hostile.options.Address})
	mustSucceed(t, err)
	check("the voter's introduction")
}

// TestDemotedServerIsNotEtcdEndpoint checks that a server that has lost the vote role is not saved
// as an etcd endpoint, although it can still present its earlier certificate.
func TestDemotedServerIsNotEtcdEndpoint(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	voter := w.first()
	hostile := w.joinConfined(voter)
	w.until("the voter to save both endpoints", func() error {
		if len(voter.member.currentIdentity().Servers) < 2 {
			return errNotYet
		}
		return nil
	})
	voter.down()
	stopped, err := Open(voter.options) // The reopened member has no view of the catalog, like a server that is starting.
	mustSucceed(t, err)
	defer func() { _ = stopped.Stop() }()
	forgetful := &Member{opts: voter.options, Paths: multipath.NewMonitor(voter.options.Log), dir: identity.Dir(t.TempDir()), identity: &identity.Server{ServerID: voter.member.ID()}}
	forgetful.buildComponents()
	forgetful.confinement.View.Store(voter.view)

	self := identity.Endpoint{ServerID: hostile.member.ID(), Address: voter.options.Address, Ports: identity.Ports{Etcd: etcd.AppPort}}
	for name, m := range map[string]*Member{"known from server.json": stopped, "known from the view": forgetful} {
		want := m.currentIdentity().Endpoints
		_, err := m.Discovery.Introduce(pki.Identity{Kind: pki.KindServer, ID: self.ServerID}, &peerv1.IntroduceRequest{Self: self.Proto()})
		mustSucceed(t, errors.Join(err, m.learnEndpoint(self, false)))
		if got := m.currentIdentity().Endpoints; !slices.Equal(got, want) {
			t.Errorf("%s: got endpoints %v, want %v", name, got, want)
		}
	}
	// learnEndpoint accepts the address if an operator supplies it, because the server at that
	// address might have been given the vote role while this server was off.
	mustSucceed(t, stopped.learnEndpoint(self, true))
	if got, want := stopped.currentIdentity().Endpoints, identity.URL(self.Address, etcd.AppPort); !slices.Contains(got, want) {
		t.Errorf("named by an operator: got endpoints %v, want also %s", got, want)
	}
}

// TestConfinedServerCannotRewriteIdentity checks that a confined server cannot force a voter to
// rewrite its server.json. Each rewrite is costly: the voter syncs the file to disk while holding
// the Member's lock, and passes the change on to other servers.
func TestConfinedServerCannotRewriteIdentity(t *testing.T) {
	t.Parallel()
	m := &Member{opts: Options{Log: slog.New(slog.DiscardHandler)}, Paths: multipath.NewMonitor(slog.New(slog.DiscardHandler)), dir: identity.Dir(t.TempDir()), identity: &identity.Server{ServerID: "voter"}}
	m.buildComponents()
	self := identity.Endpoint{ServerID: "hostile", Name: "s4", Address: "192.0.2.4", Confined: true}
	_, err := m.Discovery.Introduce(pki.Identity{Kind: pki.KindServer, ID: self.ServerID, Confined: true}, &peerv1.IntroduceRequest{Self: self.Proto()})
	mustSucceed(t, err)
	if got := m.currentIdentity().Servers; len(got) > 0 {
		t.Errorf("its call was saved: %v", got)
	}
	self.Name = strings.Repeat("x", maxIntroducedName+1)
	if m.learnEndpoint(self, false) == nil {
		t.Error("a response with an oversized name was accepted")
	}
}
