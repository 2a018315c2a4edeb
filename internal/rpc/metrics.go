package rpc

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/control/ops"
)

// This file: what monitoring systems and profilers read, which speak plain HTTP.

// metricsPath is where every server shows its metrics.
const metricsPath = "/metrics"

// metrics answers whoever may call the API, and who may read metrics only.
func (a *API) metrics(w http.ResponseWriter, r *http.Request) {
	if err := a.authorize(r.Context(), metricsPath); err != nil {
		a.refuseWeb(w, r, err)
		return
	}
	a.local.Metrics().ServeHTTP(w, r)
}

// profiles are those of net/http/pprof, for who has the local socket: a profile can
// hold a server up.
func (a *API) profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index) // has all but these
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c := ops.CallerFrom(r.Context()); c.Kind != ops.Admin || c.By != nil {
			a.refuseWeb(w, r, ops.Errorf(ops.ReasonNotAllowed, "profiles are read only through the server's own unix socket"))
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// refuseWeb says in plain text why a request was not answered.
func (a *API) refuseWeb(w http.ResponseWriter, r *http.Request, err error) {
	err = a.asConnect(r.Context(), r.URL.Path, err)
	http.Error(w, oneLine(err), webStatus(connect.CodeOf(err)))
}

// WriteMetrics has the handler of scrapes write into a file.
func (a *API) writeMetrics(ctx context.Context, w io.Writer) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, metricsPath, nil)
	if err != nil {
		return err
	}
	answer := &fileResponse{Writer: w, header: http.Header{}, code: http.StatusOK}
	a.local.Metrics().ServeHTTP(answer, r)
	if answer.code != http.StatusOK {
		return fmt.Errorf("the server answers %s", http.StatusText(answer.code))
	}
	return nil
}

// fileResponse is an http.ResponseWriter.
type fileResponse struct {
	io.Writer
	header http.Header
	code   int
}

func (r *fileResponse) Header() http.Header { return r.header }

func (r *fileResponse) WriteHeader(code int) { r.code = code }
