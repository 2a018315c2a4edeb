package rootfs_test

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// A registry on the allow list must not be able to redirect the server to an address that is not on
// the list.
func TestPullChecksEveryRequest(t *testing.T) {
	var hits atomic.Int32
	internal := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { hits.Add(1) }))
	defer internal.Close()
	byName := strings.Replace(internal.URL, "127.0.0.1", "localhost", 1)
	for name, handler := range map[string]http.HandlerFunc{
		"redirect": http.RedirectHandler(byName, http.StatusFound).ServeHTTP,
		"token realm": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+byName+`"`)
			w.WriteHeader(http.StatusUnauthorized)
		},
	} {
		registry := httptest.NewServer(handler)
		host := registry.Listener.Addr().String()
		transport := fetch.NewTransport(func() fetch.Policy { return fetch.Policy{Allow: []string{host}} })
		_, err := (rootfs.Registry{Transport: transport}).Pull(t.Context(), host+"/app:1", runtime.GOARCH)
		registry.Close()
		if err == nil || !strings.Contains(err.Error(), fetch.ErrNotAllowed.Error()) || hits.Swap(0) > 0 {
			t.Errorf("%s: %v", name, err)
		}
	}
}
