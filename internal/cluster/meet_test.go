package cluster

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The leader introduces itself to every lost server, including a compromised one.
func TestIntroductionLimitsTheResponse(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	voter := w.first()
	hostile := w.joinConfined(voter)
	body, err := proto.Marshal(&argonv1.IntroduceResponse{Self: &argonv1.Whereabouts{ServerId: hostile.member.ID(), Name: strings.Repeat("x", 2<<20)}})
	mustSucceed(t, err)
	api := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/proto")
		_, _ = w.Write(body)
	}))
	api.TLS = hostile.member.ServerTLS(tls.NoClientCert, "http/1.1")
	api.StartTLS()
	defer api.Close()
	if _, err := voter.member.Meet(t.Context(), []string{api.Listener.Addr().String()}); connect.CodeOf(err) != connect.CodeResourceExhausted {
		t.Errorf("got %v, want the response refused for its size", err)
	}
}

// A compromised server must not make the leader send requests to the leader's loopback interface.
func TestIntroductionFollowsNoRedirects(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	voter := w.first()
	internal := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") }))
	defer internal.Close()
	api := httptest.NewUnstartedServer(http.RedirectHandler(internal.URL, http.StatusSeeOther))
	api.TLS = w.joinConfined(voter).member.ServerTLS(tls.NoClientCert, "http/1.1")
	api.StartTLS()
	defer api.Close()
	if _, err := voter.member.Meet(t.Context(), []string{api.Listener.Addr().String()}); err == nil {
		t.Error("the introduction succeeded")
	}
}

// A voter's other ports have the same certificate as its catalog, so an endpoint that a confined
// server chooses could lead catalog requests to them.
func TestConfinedServerIsNoEtcdEndpoint(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	voter := w.first()
	hostile := w.joinConfined(voter)
	want := []string{urlString(voter.options.Address, voter.options.Ports.Etcd)}
	check := func(after string) {
		t.Helper()
		if got := voter.member.about().Endpoints; !slices.Equal(got, want) {
			t.Errorf("after %s: got endpoints %v, want %v", after, got, want)
		}
	}
	w.until("the voter remembers both servers", func() error {
		if len(voter.member.about().Servers) < 2 {
			return errNotYet
		}
		return nil
	})
	check("the join")
	_, err := hostile.member.Meet(t.Context(), []string{voter.options.Address})
	mustSucceed(t, err)
	check("the confined server's introduction")
	_, err = voter.member.Meet(t.Context(), []string{hostile.options.Address})
	mustSucceed(t, err)
	check("the voter's introduction")
}
