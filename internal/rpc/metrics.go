package rpc

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/resource"
)

// This file serves the plain HTTP endpoints for monitoring systems and profilers.

// metricsPath is the URL path at which every server exposes its metrics.
const metricsPath = "/metrics"

// metrics serves metrics to API callers and to metrics-only clients.
func (a *API) metrics(w http.ResponseWriter, r *http.Request) {
	if err := a.authorize(r.Context(), metricsPath); err != nil {
		a.writeHTTPError(w, r, err)
		return
	}
	a.local.Metrics().ServeHTTP(w, r)
}

// profiles returns the net/http/pprof handlers. They are restricted to the local socket, because
// profiling can stall a server.
func (a *API) profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index) // serves all profiles except those below
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c := resource.CallerFrom(r.Context()); c.Kind != resource.Admin || c.By != nil {
			a.writeHTTPError(w, r, resource.Errorf(resource.ReasonNotAllowed,
				"pprof profiles are read only through the server's own unix socket"))
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// writeHTTPError responds to a request with a plain-text error.
func (a *API) writeHTTPError(w http.ResponseWriter, r *http.Request, err error) {
	err = a.asConnect(r.Context(), r.URL.Path, err)
	http.Error(w, oneLine(err), webStatus(connect.CodeOf(err)))
}

// writeMetrics writes the output of the metrics handler to w.
func (a *API) writeMetrics(ctx context.Context, w io.Writer) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, metricsPath, nil)
	if err != nil {
		return err
	}
	answer := &fileResponse{Writer: w, header: http.Header{}, code: http.StatusOK}
	a.local.Metrics().ServeHTTP(answer, r)
	if answer.code != http.StatusOK {
		return fmt.Errorf("metrics handler returned %s", http.StatusText(answer.code))
	}
	return nil
}

// fileResponse is an http.ResponseWriter that writes the body to an io.Writer.
type fileResponse struct {
	io.Writer
	header http.Header
	code   int
}

func (r *fileResponse) Header() http.Header { return r.header }

func (r *fileResponse) WriteHeader(code int) { r.code = code }
