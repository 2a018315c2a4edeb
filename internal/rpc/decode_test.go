package rpc

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
)

// An overly complex request must be rejected before it is decoded. Any authenticated caller can send
// one, because a request is decoded before the caller's role is checked.
func TestComplexRequestIsRefusedBeforeDecoding(t *testing.T) {
	body := `{"unknown":[` + strings.Repeat("{},", int(protolimit.Default)) + `{}]}`
	req := httptest.NewRequest(http.MethodPost, argonv1connect.ClusterServiceStatusProcedure, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	res := httptest.NewRecorder()
	ForSocket(New(&fakeLocal{}, slog.New(slog.DiscardHandler)).Handler()).ServeHTTP(res, req)
	if !strings.Contains(res.Body.String(), "too complex") {
		t.Errorf("got status %d and body %s, want a refusal of the request's complexity", res.Code, res.Body)
	}
}
