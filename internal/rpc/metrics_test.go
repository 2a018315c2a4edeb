package rpc

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
)

// Metrics are available to API callers and metrics-only clients. Profiles are available only to the
// local administrator.
func TestMetricsAndProfileAccess(t *testing.T) {
	w := newFixture(t)
	w.must(w.store.Clients.Create(t.Context(), &argonv1.ClientCertificate{Serial: "7", Client: "old", MetricsOnly: true, Revoked: timestamppb.Now()}))
	w.addClient("5", "alice")
	w.addClient("6", "prometheus")
	w.must(w.view.Sync(t.Context()))
	h := New(w.local, w.env.Log).Handler()
	for _, c := range []struct {
		caller            resource.Caller
		metrics, profiles int
	}{
		{resource.Caller{Kind: resource.Admin}, http.StatusOK, http.StatusOK},
		{resource.Caller{Kind: resource.Client, ID: "alice", Serial: "5"}, http.StatusOK, http.StatusForbidden},
		{resource.Caller{Kind: resource.Monitor, ID: "prometheus", Serial: "6"}, http.StatusOK, http.StatusForbidden},
		{resource.Caller{Kind: resource.Monitor, ID: "old", Serial: "7"}, http.StatusForbidden, http.StatusForbidden},
		{resource.Caller{Kind: resource.Server, ID: "B", Serial: "1"}, http.StatusOK, http.StatusForbidden},
		{resource.Caller{}, http.StatusUnauthorized, http.StatusUnauthorized},
	} {
		for path, want := range map[string]int{metricsPath: c.metrics, "/debug/pprof/": c.profiles, "/debug/pprof/goroutine": c.profiles, "/debug/pprof/symbol": c.profiles} {
			r := httptest.NewRequestWithContext(resource.WithCaller(t.Context(), c.caller), http.MethodGet, path, nil)
			answer := httptest.NewRecorder()
			h.ServeHTTP(answer, r)
			if answer.Code != want {
				t.Errorf("caller %+v: GET %s = %d, want %d: %s", c.caller, path, answer.Code, want, answer.Body)
			}
			if path == metricsPath && want == http.StatusOK && !strings.Contains(answer.Body.String(), "argon_guests") {
				t.Errorf("caller %+v: metrics lack argon_guests: %s", c.caller, answer.Body)
			}
		}
	}
}
