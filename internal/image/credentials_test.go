package image

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/image/fetch"
)

func TestDownloadBlocksLoopbackByDefault(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	_, err := newStore(t).Import(t.Context(), "A", Request{URL: server.URL, SHA256: sum(nil)}, ignore)
	if !errors.Is(err, fetch.ErrNotAllowed) {
		t.Errorf("got %v, want %v", err, fetch.ErrNotAllowed)
	}
}

func TestErrorsHideCredentials(t *testing.T) {
	mux := http.NewServeMux()
	mux.Handle("/loop", http.RedirectHandler("/loop", http.StatusFound))
	mux.Handle("/plain", http.RedirectHandler("http://SECRET@example.org/", http.StatusFound))
	server := httptest.NewTLSServer(mux)
	defer server.Close()
	host := server.Listener.Addr().String()
	s := newStore(t, func(o *Options) { o.HTTP, o.Apps = server.Client(), fakeApps{} })
	for _, r := range []Request{
		{URL: "http://user:SECRET@" + host},
		{URL: "ftp://user:SECRET@" + host},
		{URL: "https://user:SECRET/x@" + host},
		{URL: "https://SECRET@" + host + "/missing?sig=SECRET"},
		{URL: "https://user:SECRET@" + host + "/loop"},
		{URL: "https://user:SECRET@" + host + "/plain"},
		{URL: "https://SECRET@127.0.0.1:1/"},
		{URL: RegistryScheme + "user:SECRET@" + host + "/app", Format: App},
	} {
		_, err := s.Import(t.Context(), "A", r, ignore)
		if err == nil || strings.Contains(err.Error(), "SECRET") || !strings.Contains(err.Error(), "xxxxx") {
			t.Errorf("%s: %v", r.URL, err)
		}
	}
}
