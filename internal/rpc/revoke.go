package rpc

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// whileAuthorized aborts a call in progress if its client certificate is revoked. It also aborts
// the call if the server that made or forwarded it is removed or is no longer authorized. A removed
// server's connection is closed when that server sends its next request. If the server sends no
// further request, the connection times out.
func (a *API) whileAuthorized(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, p := ops.CallerFrom(r.Context()), a.local.Parts()
		if from := c.Server(); p != nil && from != nil && !stillKnown(p.View.State(), *from) {
			w.Header().Set("Connection", "close") // net/http honours this for HTTP/2 as well
		}
		authorized := revocable(c, r.URL.Path)
		if p == nil || authorized == nil {
			h.ServeHTTP(w, r)
			return
		}
		was := authorized(p.View.State())
		ctx, cancel := context.WithCancel(r.Context())
		var watching sync.WaitGroup
		watching.Go(func() {
			if !untilRevoked(ctx, p.View, authorized, was) {
				return
			}
			cancel()
			// Wake a handler that is blocked on reading or writing a message.
			control := http.NewResponseController(w)
			_ = control.SetReadDeadline(time.Unix(1, 0))
			_ = control.SetWriteDeadline(time.Unix(1, 0))
		})
		defer watching.Wait()
		defer cancel()
		h.ServeHTTP(w, r.WithContext(ctx))
	})
}

// revocable returns a function that reports whether a call in progress is still authorized. It
// returns nil for calls that are exempt from being aborted.
func revocable(c ops.Caller, path string) func(*catalog.State) bool {
	// A client that revokes its own certificate still gets the response.
	client := c.Kind == ops.Client && path != argonv1connect.ClusterServiceRevokeClientProcedure
	if path == vncPath {
		path = argonv1connect.MachineServiceDisplayProcedure
	}
	// Unary calls made by a server are never aborted, so that a server can remove itself from the
	// cluster. The FollowCatalog stream is not aborted either, because a server learns of its own
	// removal from that stream. The stream ends after it has reported the removal.
	method := methodOf(path)
	server := c.Server() != nil && method != nil && (method.IsStreamingServer() || method.IsStreamingClient()) &&
		path != argonv1connect.CatalogServiceFollowCatalogProcedure
	if !client && !server {
		return nil
	}
	perm := permissionOf(path)
	return func(st *catalog.State) bool {
		return (!client || st.Clients.Get(c.Serial).GetRevoked() == nil) && (!server || checkServer(st, c, perm) == nil)
	}
}

// untilRevoked waits until a call loses its authorization, and reports whether that happened before
// ctx ended. The callback reports whether the call is authorized, and the last argument is the
// callback's initial result. A call that was never authorized is not aborted here, because the
// interceptor rejects it with a proper error.
func untilRevoked(ctx context.Context, view *catalog.View, authorized func(*catalog.State) bool, was bool) bool {
	for {
		changed := view.ChangedAmong(catalog.KindClient, catalog.KindServer)
		is := authorized(view.State())
		if was && !is {
			return true
		}
		was = is
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
