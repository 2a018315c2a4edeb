package services

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The JSON gateway reads a request while another goroutine writes the response's headers.
func TestReadingPastTheLimitLeavesHeadersAlone(t *testing.T) {
	server := httptest.NewServer(&limiter{next: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil || len(w.Header()) > 0 {
			t.Errorf("got error %v and headers %v", err, w.Header())
		}
	})})
	defer server.Close()
	ofUnknownLength := io.MultiReader(strings.NewReader(strings.Repeat(" ", MaxMessageBytes+1)))
	response, err := server.Client().Post(server.URL, "application/json", ofUnknownLength)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
}
