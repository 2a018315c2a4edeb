package rpc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// asServer makes every call come from the given cluster server.
func asServer(h http.Handler, c resource.Caller) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, err := originalCaller(c, r.Header.Get(callerHeader))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		h.ServeHTTP(w, r.WithContext(resource.WithCaller(r.Context(), who)))
	})
}

// A server with a partial catalog responds like one with the full catalog, and forwarding does not
// change its callers' permissions.
func TestCallsThroughAVoter(t *testing.T) {
	w := newFixture(t)
	w.agents()
	a, err := w.store.Servers.ByName(t.Context(), "a")
	w.must(err)
	a.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER
	w.must(w.store.Servers.Put(t.Context(), a))
	b, err := w.store.Servers.ByName(t.Context(), "b")
	w.must(err)
	voter := httptest.NewUnstartedServer(asServer(New(w.local, w.env.Log).Handler(), resource.Caller{Kind: resource.Server, ID: "B", Serial: b.GetCertificateSerial()}))
	voter.EnableHTTP2 = true
	voter.StartTLS()
	end := sync.OnceFunc(func() { // Close alone would wait for open streams.
		_ = voter.Listener.Close()
		voter.CloseClientConnections()
		voter.Close()
	})
	t.Cleanup(end)

	// B holds a partial catalog, which it streams from A.
	view := catalog.NewView(w.store, slog.New(slog.DiscardHandler)).From(catalog.Source{
		ServerID: "B", Whole: func(*catalog.State) bool { return false },
		Follow: func(ctx context.Context, _ *argonv1.Server) (catalog.Stream, error) {
			return peerv1connect.NewCatalogServiceClient(voter.Client(), voter.URL).FollowCatalog(ctx)
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = view.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait() })
	w.must(view.Sync(t.Context()))
	there := *w.env
	there.ServerID, there.View = "B", view
	part := &fixture{t: t, env: &there, local: &fakeLocal{env: &there}}
	part.setPeers(onePeer{"A", voter})
	api := New(part.local, w.env.Log)
	part.serve(ForSocket(api.Handler()))

	if _, err := part.create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "v"}, Spec: &argonv1.VolumeSpec{SizeBytes: 1 << 20, Replicas: 1},
	}); err != nil {
		t.Fatal(err)
	}
	list, err := client.List[*argonv1.Volume](t.Context(), part.client, "", nil)
	if err != nil || len(list) != 1 {
		t.Errorf("ListVolumes() = %v, %v", list, err)
	}
	_, err = client.Get[*argonv1.Volume](t.Context(), part.client, "x")
	if connect.CodeOf(err) != connect.CodeNotFound || !strings.Contains(resourcetest.Describe(err), "[LIST volume]") {
		t.Errorf("GetVolume of a missing volume: %v", err)
	}
	status, err := part.cluster.Status(t.Context(), &argonv1.StatusRequest{})
	if err != nil || status.GetServer().GetMeta().GetName() != "b" || status.GetVolumesTotal() != 1 {
		t.Errorf("Status() = %v, %v", status, err)
	}
	checkForwardedCallsAreCharged(w, api, view)
	end()
	status, err = part.cluster.Status(t.Context(), &argonv1.StatusRequest{})
	if err != nil || status.GetServer().GetMeta().GetName() != "b" {
		t.Errorf("Status() without a voter = %v, %v", status, err)
	}
	_, err = client.List[*argonv1.Volume](t.Context(), part.client, "", nil)
	if connect.CodeOf(err) != connect.CodeUnavailable {
		t.Errorf("ListVolumes without a voter: %v, want Unavailable", err)
	}
}

// checkForwardedCallsAreCharged checks that a server which forwards a user's calls counts their buffers while they last.
func checkForwardedCallsAreCharged(w *fixture, api *API, view *catalog.View) {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	caller := resource.CallerFrom(taskFixture{fixture: w}.asUser("eve", "default", authz.Viewer))
	caller.Expires = time.Now().Add(time.Hour)
	w.must(view.Sync(ctx))
	eve := &fixture{t: w.t}
	eve.serve(asServer(api.Handler(), caller))
	_, err := eve.events.ListEvents(ctx, &argonv1.ListEventsRequest{})
	w.must(err)
	for !api.requestMemory.Acquire("eve", memoryBudget, memoryBudget) { // The handler returns after the response.
		w.must(backoff.Sleep(ctx, time.Millisecond))
	}
	if _, err := eve.events.ListEvents(ctx, &argonv1.ListEventsRequest{}); connect.CodeOf(err) != connect.CodeResourceExhausted {
		w.t.Errorf("forwarded call beyond the user's budget: %v, want ResourceExhausted", err)
	}
}

func TestForwardingDropsHarmfulHeaders(t *testing.T) {
	w := newFixture(t)
	w.server("A", func(s *argonv1.Server) { s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER })
	w.must(w.view.Sync(t.Context()))
	w.serve(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // This sends the 100, if the request expects it.
		if r.Header.Get(forwarded)+r.Header.Get(payerHeader) != "" || r.Trailer != nil || r.ProtoMajor != 2 || ForwardedFor(r.Header) != "user" {
			t.Errorf("the voter got the header %v and the trailer %v in %s", r.Header, r.Trailer, r.Proto)
		}
	}))
	w.setPeers(onePeer{"A", w.listener})
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", strings.NewReader("{}"))
	r.Header = http.Header{forwarded: {"B"}, payerHeader: {"bob"}, "Expect": {"100-continue"}, "Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
	r.Trailer = http.Header{"Sum": {"1"}}
	New(w.local, w.env.Log).forward(informationless{httptest.NewRecorder(), t}, r, w.env, resource.Caller{Kind: resource.Admin},
		func(_ http.ResponseWriter, _ *http.Request, err error) { t.Error(err) })
}

// A handler can outlive the call on the first server, so the server that runs it must charge the user too.
func TestOtherServerChargesTheUser(t *testing.T) {
	w := newTenants(t)
	w.api.requestMemory.Acquire("alice", memoryBudget, memoryBudget)
	for name, tc := range map[string]struct {
		from    resource.Caller
		payer   string
		refused bool
	}{
		"a user without budget":     {resource.Caller{Kind: resource.Server}, "alice", true},
		"another user":              {resource.Caller{Kind: resource.Server}, "bob", false},
		"a confined server's claim": {resource.Caller{Kind: resource.Server, ConfinedCert: true}, "alice", false},
		"a client's claim":          {resource.Caller{Kind: resource.Monitor}, "alice", false},
	} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{}}}
		forwarder{}.mark(resource.WithBudget(t.Context(), &callBudget{payer: tc.payer}), r.Header)
		var err error
		ForTLS(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			err = (&callBudget{api: w.api, payer: w.api.begin(r.Context(), "", nil).payer}).Reserve(minCallCost)
		}), func(tls.ConnectionState) (resource.Caller, error) { return tc.from, nil }).ServeHTTP(httptest.NewRecorder(), r)
		if (err != nil) != tc.refused {
			t.Errorf("%s: got %v, want refused = %t", name, err, tc.refused)
		}
	}
}

// informationless fails the test if it gets an informational response.
type informationless struct {
	http.ResponseWriter
	t *testing.T
}

func (w informationless) WriteHeader(status int) {
	if status < http.StatusOK {
		w.t.Errorf("the transport has passed on the status %d", status)
	}
}

// The caller header is ignored unless a server sends it.
func TestOnlyServersCanForwardCallers(t *testing.T) {
	admin, err := json.Marshal(resource.Caller{Kind: resource.Admin})
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ from, want resource.CallerKind }{{resource.Server, resource.Admin}, {resource.Client, resource.Client}, {resource.Monitor, resource.Monitor}, {resource.Anonymous, resource.Anonymous}} {
		got, err := originalCaller(resource.Caller{Kind: tc.from, ID: "x"}, string(admin))
		if err != nil || got.Kind != tc.want || (got.By != nil) != (tc.from == resource.Server) {
			t.Errorf("caller of kind %d claiming to be an administrator: got %+v, %v", tc.from, got, err)
		}
	}
	for _, said := range []string{"{", `{"Kind":4,"ID":"another"}`} {
		if got, err := originalCaller(resource.Caller{Kind: resource.Server}, said); err == nil {
			t.Errorf("caller header %s was accepted as %+v", said, got)
		}
	}
}
