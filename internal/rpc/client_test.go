package rpc

import (
	"context"
	"net/http"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/clusters"
)

// asClient returns clients whose calls are made with the given certificate.
func (w *fixture) asClient(serial, name string) *fixture {
	w.t.Helper()
	remote := &fixture{t: w.t, local: w.local}
	h := New(w.local, w.env.Log).Handler()
	remote.serve(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		c := resource.Caller{Kind: resource.Client, ID: name, Serial: serial, Expires: time.Now().Add(time.Hour)}
		h.ServeHTTP(rw, r.WithContext(resource.WithCaller(r.Context(), c)))
	}))
	return remote
}

// A revoked certificate is rejected and its open streams end, including idle console and event
// streams.
func TestRevokedClient(t *testing.T) {
	w := newFixture(t)
	for serial, name := range map[string]string{"1": "alice", "2": "alice", "3": "bob"} {
		w.must(w.store.Clients.Create(t.Context(), &argonv1.ClientCertificate{
			Serial: serial, Client: name, Expires: timestamppb.New(time.Now().Add(time.Hour)), IssuedBy: "server a",
		}))
	}
	alice, bob := w.asClient("1", "alice"), w.asClient("3", "bob")
	status := func(who *fixture) error {
		_, err := who.cluster.Status(t.Context(), &argonv1.StatusRequest{})
		return err
	}
	w.must(status(alice))
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "A"}}))
	console := opened(alice.machines.Console(t.Context()))
	w.must(console.Send(&argonv1.ConsoleRequest{Name: "web"}))
	if res, err := console.Receive(); err != nil || string(res.GetData()) != "hello" {
		t.Fatalf("got %v, %v", res, err)
	}
	events, err := alice.events.WatchEvents(t.Context(), &argonv1.WatchEventsRequest{})
	w.must(err)

	res, err := bob.cluster.RevokeClient(t.Context(), &argonv1.RevokeClientRequest{Client: "alice"})
	w.must(err)
	if n := len(res.GetRevoked()); n != 2 {
		t.Errorf("%d certificates revoked, want 2", n)
	}
	for events.Receive() {
	}
	if events.Err() == nil {
		t.Error("event stream ended without an error")
	}
	if _, err := console.Receive(); err == nil {
		t.Error("console stream is still open")
	}
	wantError(t, status(alice), connect.CodePermissionDenied, "revoked")
	w.must(status(bob))

	list, err := w.cluster.ListClients(t.Context(), &argonv1.ListClientsRequest{})
	w.must(err)
	for _, c := range list.GetClients() {
		if revoked := c.GetRevoked() != nil; revoked != (c.GetClient() == "alice") || revoked && c.GetRevokedBy() != "client bob" {
			t.Errorf("unexpected list entry: %v", c)
		}
	}
	// A client can revoke by serial number, including its own certificate. The admin socket keeps
	// working.
	_, err = bob.cluster.RevokeClient(t.Context(), &argonv1.RevokeClientRequest{Client: "3"})
	w.must(err)
	w.must(w.view.Sync(t.Context()))
	wantError(t, status(bob), connect.CodePermissionDenied, "revoked")
	w.must(status(w))
	_, err = w.cluster.RevokeClient(t.Context(), &argonv1.RevokeClientRequest{Client: "carol"})
	wantError(t, err, connect.CodeNotFound, "[LIST client]")
}

// Only the record says whose certificate it is, so a certificate without one has no rights.
func TestUnrecordedClient(t *testing.T) {
	_, err := call(t, newFixture(t).asClient("9", "dave").cluster.Status, &argonv1.StatusRequest{})
	wantError(t, err, connect.CodePermissionDenied, "revoked")
}

// A connection outlives the TLS handshake that checked its certificate.
func TestExpiredClient(t *testing.T) {
	w := newFixture(t)
	w.addClient("1", "alice")
	alice := w.asClient("1", "alice")
	w.env.Now = func() time.Time { return time.Now().Add(2 * time.Hour) }
	_, err := call(t, alice.cluster.Status, &argonv1.StatusRequest{})
	wantError(t, err, connect.CodePermissionDenied, "expired")
}

// revokingMembers revokes a client while the certificate that the client has requested is being signed.
type revokingMembers struct {
	fakeMembers
	revoke func()
}

func (m revokingMembers) SignClient(
	ctx context.Context, req *argonv1.IssueClientCertificateRequest, ttl time.Duration,
) (string, *argonv1.ClientCertificate, error) {
	m.revoke()
	return m.fakeMembers.SignClient(ctx, req, ttl)
}

func TestRenewalDoesNotSurviveRevocation(t *testing.T) {
	w := newFixture(t)
	w.addClient("1", "alice")
	w.env.Members = revokingMembers{revoke: func() {
		if _, err := w.cluster.RevokeClient(t.Context(), &argonv1.RevokeClientRequest{Client: "alice"}); err != nil {
			t.Error(err)
		}
	}}
	// The service is called directly, because the transport cancels a revoked call only a moment later.
	ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Client, ID: "alice", Serial: "1"})
	_, err := clusters.Service{Env: w.env}.IssueClientCertificate(ctx, &argonv1.IssueClientCertificateRequest{Name: "alice"})
	if reason := resource.ReasonOf(ctx, err); reason != resource.ReasonNotAllowed {
		t.Errorf("the renewal ended with the reason %v: %v", reason, err)
	}
}

// addClient records a certificate that has no user.
func (w *fixture) addClient(serial, name string) {
	w.t.Helper()
	w.must(w.store.Clients.Create(w.t.Context(), &argonv1.ClientCertificate{Serial: serial, Client: name, Expires: timestamppb.New(time.Now().Add(time.Hour))}))
}

func TestCertificateWarnings(t *testing.T) {
	w := newFixture(t)
	now := time.Now()
	for id, left := range map[string]time.Duration{"A": record.CertificateExpiryWarning - time.Hour, "B": record.CertificateExpiryWarning + time.Hour} {
		_, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error {
			s.CertificateExpires = timestamppb.New(now.Add(left))
			return nil
		})
		w.must(err)
	}
	w.must(w.view.Sync(t.Context()))
	if got := clusters.CertificateWarnings(w.view.State(), now); len(got) != 1 {
		t.Errorf("got %q", got)
	}
}
