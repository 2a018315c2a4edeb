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

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/clusters"
)

// This file forwards API calls to a voter. A server needs this if it holds only part of the
// catalog, because a voter holds the whole catalog. The request is forwarded unchanged, together
// with the caller's identity.

// callerHeader is the header that carries the original caller in a call between servers.
const callerHeader = "Argon-Caller"

// apiPrefix is the common path prefix of all procedures.
const apiPrefix = "/argon."

// handledLocally reports whether this server handles a call itself instead of forwarding the call
// to a voter. It applies to servers that hold only part of the catalog. A call is handled locally
// if it is about this server, or if another server has forwarded it here.
func handledLocally(r *http.Request) bool {
	switch r.URL.Path {
	case argonv1connect.ClusterServiceInitProcedure, argonv1connect.ClusterServiceJoinProcedure,
		argonv1connect.ServerServiceDiscoverServersProcedure, peerv1connect.PeerServiceIntroduceProcedure,
		argonv1connect.ServerServiceReadLogProcedure, argonv1connect.ServerServiceDiagnoseProcedure,
		argonv1connect.ServerServiceFindRouteProcedure, argonv1connect.ClusterServiceGetSupportBundleProcedure,
		peerv1connect.PeerServiceFetchImageProcedure, argonv1connect.VolumeServiceConnectVolumeProcedure,
		peerv1connect.CatalogServiceFollowCatalogProcedure, peerv1connect.PeerServiceFetchSecretKeyProcedure:
		return true
	}
	return !strings.HasPrefix(r.URL.Path, apiPrefix) || isForwarded(r)
}

// isForwarded reports whether a server has marked a call as forwarded.
func isForwarded(r *http.Request) bool {
	return resource.CallerFrom(r.Context()).Server() != nil && r.Header.Get(forwarded) != ""
}

// throughVoter forwards the calls that this server cannot handle to a voter.
func (a *API) throughVoter(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		env := a.local.Env()
		if env == nil || handledLocally(r) {
			h.ServeHTTP(w, r)
			return
		}
		if release, ok := env.View.KeepWhole(); ok {
			defer release()
			h.ServeHTTP(w, r)
			return
		}
		c := resource.CallerFrom(r.Context())
		err := a.authorize(r.Context(), r.URL.Path)
		if err == nil && c.By != nil { // Prevent forwarding loops.
			err = resource.Errorf(resource.ReasonUnavailable, "%w", catalog.ErrPart)
		}
		call := a.begin(r.Context(), r.URL.Path, nil)
		if err == nil { // The voter stops counting a response once this server has buffered it.
			var cost int
			cost, err = a.charge(call.payer, 0, peer.RelayWindow)
			defer a.requestMemory.Release(call.payer, cost)
		}
		if err != nil {
			call.err = err
			a.audit(r.Context(), call)
			a.refuseCall(w, r, err)
			return
		}
		failed := func(w http.ResponseWriter, r *http.Request, err error) {
			a.refuseCall(w, r, resource.Errorf(resource.ReasonUnavailable, "no voter responds (%w); try again", err).
				Suggest(resource.Remedy(resource.ActionShow, "cluster", "")))
		}
		if r.URL.Path == argonv1connect.ClusterServiceStatusProcedure || r.URL.Path == argonv1connect.ClusterServiceCheckUpgradeProcedure {
			// If no voter responds, answer the call from this server's cached part of the catalog.
			asked, err := io.ReadAll(io.LimitReader(r.Body, maxAdmission))
			if err != nil {
				return // The caller has disconnected.
			}
			body := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(asked)), nil }
			r = r.Clone(r.Context())
			r.GetBody = body
			failed = func(w http.ResponseWriter, _ *http.Request, _ error) {
				r.Body, _ = body()
				h.ServeHTTP(w, r)
			}
		}
		a.forward(w, r, env, c, failed)
	})
}

// refuseCall responds with an error to a request whose body has not been read.
func (a *API) refuseCall(w http.ResponseWriter, r *http.Request, err error) {
	refuse(w, r, a.asConnect(r.Context(), r.URL.Path, err))
}

// forward proxies a call to a voter on behalf of the caller.
func (a *API) forward(
	w http.ResponseWriter, r *http.Request, env *resource.Env, c resource.Caller,
	failed func(http.ResponseWriter, *http.Request, error),
) {
	who, err := json.Marshal(c)
	if err != nil {
		failed(w, r, err)
		return
	}
	proxy := httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.Host = "https", ""
			r.Out.Header.Set(callerHeader, string(who))
			r.Out.Trailer = nil // The voter closes the shared connection if there are many.
			for _, name := range []string{
				forwarded, payerHeader, // The voter would take a client's marks for this server's.
				"Expect",                // The transport would stop reading for all calls while it writes the 100 to this client.
				"Connection", "Upgrade", // The transport would open a connection for this call alone.
			} {
				r.Out.Header.Del(name)
			}
		},
		Transport:     anyVoter{env.View, a.local.Peers()},
		FlushInterval: -1,
		ErrorHandler:  failed,
		ErrorLog:      log.New(io.Discard, "", 0), // Errors are returned to the caller.
	}
	proxy.ServeHTTP(w, r)
}

// anyVoter sends a request to a voter, and tries the next one if that voter is unreachable.
type anyVoter struct {
	view  *catalog.View
	peers Peers
}

// RoundTrip implements http.RoundTripper. A request with GetBody is retried after any error, and
// other requests only after a dial error.
func (v anyVoter) RoundTrip(req *http.Request) (*http.Response, error) {
	err := errors.New("this server knows no voter to forward the request to")
	for _, s := range peer.VotersFor(v.view.State(), v.view.SourceID()) {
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
			out.Body = io.NopCloser(req.Body) // Keep the body open for the next attempt.
		}
		var res *http.Response
		if res, err = there.RoundTrip(out); err == nil {
			return res, nil
		}
		var dial *net.OpError
		if req.GetBody == nil && (!errors.As(err, &dial) || dial.Op != "dial") {
			return nil, err // The voter may have received the request.
		}
	}
	return nil, err
}

// ForwardedFor returns "user" or "anonymous" for a call that a server forwards, and "" for its own call.
func ForwardedFor(header http.Header) string {
	c, _ := originalCaller(resource.Caller{Kind: resource.Server}, header.Get(callerHeader)) // ForTLS reports the error.
	switch c.Kind {
	case resource.Server:
		return ""
	case resource.Anonymous:
		return "anonymous"
	}
	return "user"
}

// originalCaller returns the caller of a call that a server has forwarded, or c if the call was not
// forwarded.
func originalCaller(c resource.Caller, header string) (resource.Caller, error) {
	if c.Kind != resource.Server || header == "" {
		return c, nil
	}
	var who resource.Caller
	if err := json.Unmarshal([]byte(header), &who); err != nil {
		return c, fmt.Errorf("decode forwarded caller: %w", err)
	}
	if who.Kind == resource.Server {
		return c, errors.New("a server cannot forward a call on behalf of another server")
	}
	who.By = &c
	return who, nil
}

// voterStatusTimeout limits how long clusterStatus waits for a voter.
const voterStatusTimeout = 15 * time.Second

// clusterStatus returns the status that the caller would get from the Status RPC. A server that
// holds only part of the catalog asks a voter first, and falls back to its own cached records.
func (a *API) clusterStatus(ctx context.Context) (*argonv1.StatusResponse, error) {
	if env, c := a.local.Env(), resource.CallerFrom(ctx); env != nil && env.View.State().ScopeServerID != "" && c.By == nil {
		who, err := json.Marshal(c)
		if err != nil {
			return nil, err
		}
		ctx, call := connect.NewClientContext(ctx)
		call.RequestHeader().Set(callerHeader, string(who))
		bounded, cancel := context.WithTimeout(ctx, voterStatusTimeout)
		defer cancel()
		// anyVoter replaces the host
		voter := argonv1connect.NewClusterServiceClient(&http.Client{Transport: anyVoter{env.View, a.local.Peers()}},
			"https://voter")
		if res, err := voter.Status(bounded, &argonv1.StatusRequest{}); err == nil {
			return res, nil
		}
	}
	return clusters.Bootstrap{Local: a.local}.Status(ctx, &argonv1.StatusRequest{})
}
