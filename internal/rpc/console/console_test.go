package console

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestRangesAreIgnored(t *testing.T) {
	r, w := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/machines", nil), httptest.NewRecorder()
	r.Header.Set("Range", "bytes=-1,-1")
	Handler().ServeHTTP(w, r)
	if w.Code != http.StatusOK || !strings.Contains(w.Body.String(), "</html>") {
		t.Errorf("got status %d and %q, want the whole page", w.Code, w.Body)
	}
}
