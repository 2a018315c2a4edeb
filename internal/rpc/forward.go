package rpc

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/clusterops"
)

// This file: a server that holds only its own part of the catalog has calls that need
// more answered by one that holds all of it. The call goes there as it came, with who
// made it.

// vouched names, in a call between servers, who made it.
const vouched = "Argon-Caller"

// apiPrefix is what the paths of all procedures begin with.
const apiPrefix = "/argon.v1."

// answeredHere reports whether a server with a part of the catalog answers a call
// itself: it is about that server, or another server has handed it on.
func answeredHere(r *http.Request) bool {
	switch r.URL.Path {
	case argonv1connect.ClusterServiceInitProcedure, argonv1connect.ClusterServiceJoinProcedure,
		argonv1connect.ServerServiceDiscoverServersProcedure, argonv1connect.ServerServiceIntroduceProcedure,
		argonv1connect.ServerServiceReadLogProcedure, argonv1connect.ServerServiceDiagnoseProcedure,
		argonv1connect.ServerServiceFindRouteProcedure, argonv1connect.ClusterServiceGetSupportBundleProcedure,
		argonv1connect.ImageServiceFetchImageProcedure, argonv1connect.VolumeServiceConnectVolumeProcedure,
		argonv1connect.CatalogServiceFollowCatalogProcedure, argonv1connect.SecretServiceFetchSecretKeyProcedure:
		return true
	}
	c := ops.CallerFrom(r.Context())
	byServer := c.Kind == ops.Server || c.By != nil
	return !strings.HasPrefix(r.URL.Path, apiPrefix) || byServer && r.Header.Get(forwarded) != ""
}

// throughVoter has a voter answer what this server can't.
func (a *API) throughVoter(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p := a.local.Parts()
		if p == nil || answeredHere(r) {
			h.ServeHTTP(w, r)
			return
		}
		if release, ok := p.View.KeepWhole(); ok {
			defer release()
			h.ServeHTTP(w, r)
			return
		}
		c := ops.CallerFrom(r.Context())
		err := a.authorize(r.Context(), r.URL.Path)
		if err == nil && c.By != nil { // not from one to the next for ever
			err = ops.Errorf(ops.ReasonUnavailable, "%w", catalog.ErrPart)
		}
		if err != nil {
			a.refuseCall(w, r, err)
			return
		}
		failed := func(w http.ResponseWriter, r *http.Request, err error) {
			a.refuseCall(w, r, ops.Errorf(ops.ReasonUnavailable, "no voter responds (%w); try again", err).
				Suggest(ops.Remedy(ops.ActionShow, "cluster", "")))
		}
		if r.URL.Path == argonv1connect.ClusterServiceStatusProcedure || r.URL.Path == argonv1connect.ClusterServiceCheckUpgradeProcedure {
			// What this server knows is better than nothing.
			asked, err := io.ReadAll(io.LimitReader(r.Body, maxAdmission))
			if err != nil {
				return // the caller is gone
			}
			body := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(asked)), nil }
			r = r.Clone(r.Context())
			r.GetBody = body
			failed = func(w http.ResponseWriter, _ *http.Request, _ error) {
				r.Body, _ = body()
				h.ServeHTTP(w, r)
			}
		}
		a.forward(w, r, p, c, failed)
	})
}

// refuseCall answers one that nobody has read.
func (a *API) refuseCall(w http.ResponseWriter, r *http.Request, err error) {
	var coded *connect.Error
	if errors.As(a.asConnect(r.Context(), r.URL.Path, err), &coded) {
		refuse(w, r, coded)
	}
}

// forward hands a call on to a voter, in whose name is the caller's.
func (a *API) forward(w http.ResponseWriter, r *http.Request, p *ops.Parts, c ops.Caller, failed func(http.ResponseWriter, *http.Request, error)) {
	who, err := json.Marshal(c)
	if err != nil {
		failed(w, r, err)
		return
	}
	proxy := httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.Host = "https", ""
			r.Out.Header.Set(vouched, string(who))
		},
		Transport:     anyVoter{p.View, a.local.Peers()},
		FlushInterval: -1,
		ErrorHandler:  failed,
		ErrorLog:      log.New(io.Discard, "", 0), // the caller is told
	}
	proxy.ServeHTTP(w, r)
}

// anyVoter carries a request to a voter, or to the next one if it can't be reached.
type anyVoter struct {
	view  *catalog.View
	peers Peers
}

// RoundTrip implements http.RoundTripper. A request that has GetBody can be made again,
// whatever became of it.
func (v anyVoter) RoundTrip(req *http.Request) (*http.Response, error) {
	err := errors.New("none is known")
	for _, s := range peer.VotersFor(v.view.State(), v.view.ToldBy()) {
		var base *url.URL
		var there http.RoundTripper
		if base, there, err = v.peers.API(s.GetMeta().GetId()); err != nil {
			continue
		}
		out := req.Clone(req.Context())
		out.URL.Scheme, out.URL.Host = base.Scheme, base.Host
		switch {
		case req.GetBody != nil:
			if out.Body, err = req.GetBody(); err != nil {
				return nil, err
			}
		case req.Body != nil:
			out.Body = io.NopCloser(req.Body) // the next one may need it
		}
		var res *http.Response
		if res, err = there.RoundTrip(out); err == nil {
			return res, nil
		}
		var dial *net.OpError
		if req.GetBody == nil && (!errors.As(err, &dial) || dial.Op != "dial") {
			return nil, err // it may have been heard
		}
	}
	return nil, err
}

// vouchedFor is who made a call that a server hands on; c itself if nobody else did.
func vouchedFor(c ops.Caller, header string) (ops.Caller, error) {
	if c.Kind != ops.Server || header == "" {
		return c, nil
	}
	var who ops.Caller
	if err := json.Unmarshal([]byte(header), &who); err != nil {
		return c, fmt.Errorf("the server does not say who calls: %w", err)
	}
	if who.Kind == ops.Server {
		return c, errors.New("a server calls in another one's name")
	}
	who.By = &c
	return who, nil
}

// voterStatusTimeout limits how long clusterStatus waits for a voter.
const voterStatusTimeout = 15 * time.Second

// clusterStatus returns the status that the caller would get from the Status RPC: a server with a
// partial catalog asks a voter first.
func (a *API) clusterStatus(ctx context.Context) (*argonv1.StatusResponse, error) {
	if p, c := a.local.Parts(), ops.CallerFrom(ctx); p != nil && p.View.State().Of != "" && c.By == nil {
		who, err := json.Marshal(c)
		if err != nil {
			return nil, err
		}
		req := connect.NewRequest(&argonv1.StatusRequest{})
		req.Header().Set(vouched, string(who))
		bounded, cancel := context.WithTimeout(ctx, voterStatusTimeout)
		defer cancel()
		voter := argonv1connect.NewClusterServiceClient(&http.Client{Transport: anyVoter{p.View, a.local.Peers()}}, "https://voter") // anyVoter replaces the host
		if res, err := voter.Status(bounded, req); err == nil {
			return res.Msg, nil
		}
	}
	return clusterops.Bootstrap{Local: a.local}.Status(ctx, &argonv1.StatusRequest{})
}
