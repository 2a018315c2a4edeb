package rpc

import (
	"context"
	"net/http"
	"path"
	"sync"
	"time"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// whileAuthorized aborts a call in progress if its credential is revoked or expires, or if its user
// loses a role. It also aborts the call if the server that made or forwarded it is removed or is no
// longer authorized. A removed server's connection is closed when that server sends its next request.
// If the server sends no further request, the connection times out.
func (a *API) whileAuthorized(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, env := resource.CallerFrom(r.Context()), a.local.Env()
		if from := c.Server(); env != nil && from != nil && !stillKnown(env.View.State(), *from) {
			w.Header().Set("Connection", "close") // net/http honours this for HTTP/2 as well
		}
		var authorized func(*catalog.State) bool
		if env != nil {
			authorized = revocable(r.Context(), env, r.URL.Path)
		}
		if authorized == nil {
			h.ServeHTTP(w, r)
			return
		}
		was := authorized(env.View.State())
		ctx, cancel := context.WithCancel(r.Context())
		var watching sync.WaitGroup
		watching.Go(func() {
			if !untilRevoked(ctx, env, authorized, was) {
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
func revocable(ctx context.Context, env *resource.Env, path string) func(*catalog.State) bool {
	c := resource.CallerFrom(ctx)
	user := (c.Kind == resource.Client || c.Kind == resource.Bearer) && !changesAccess(path)
	// Unary calls made by a server are never aborted, so that a server can remove itself from the
	// cluster. The FollowCatalog stream is not aborted either, because a server learns of its own
	// removal from that stream. The stream ends after it has reported the removal.
	method := methodOf(path)
	server := c.Server() != nil && method != nil && (method.IsStreamingServer() || method.IsStreamingClient()) &&
		path != peerv1connect.CatalogServiceFollowCatalogProcedure
	if !user && !server {
		return nil
	}
	perm, had := permissionOf(path), resource.RightsOf(ctx, env.View.State())
	return func(st *catalog.State) bool {
		if server && checkServer(st, c, perm) != nil {
			return false
		}
		before, rights := had, resource.RightsOf(ctx, st)
		had = rights
		return !user || checkCredential(st, c, env.Now()) == nil && rights.Permits(perm, resource.ProjectFrom(ctx)) &&
			filterHolds(path, perm, before, rights)
	}
}

// changesAccess reports whether an RPC can revoke the caller's own access. Such a call still gets
// its response.
func changesAccess(procedure string) bool {
	switch procedure {
	case argonv1connect.ClusterServiceRevokeClientProcedure,
		argonv1connect.ResourceServiceUpdateResourceProcedure, argonv1connect.ResourceServiceDeleteResourceProcedure:
		return true
	}
	service := path.Base(path.Dir(procedure))
	return service == argonv1connect.AuthServiceName || service == argonv1connect.AccessServiceName
}

// awaitRevocation waits until the cached catalog, which authorizes requests, reflects a successful call that may
// have revoked access. This server then refuses every request that follows the response.
func (a *API) awaitRevocation(ctx context.Context, procedure string) {
	if !changesAccess(procedure) || permissionOf(procedure).GetVerb() == argonv1.Verb_VERB_READ {
		return
	}
	if env := a.local.Env(); env != nil {
		_, _ = env.CurrentState(ctx) // The call has taken effect even if the wait fails.
	}
}

// filterHolds reports whether a handler that filters its responses by the caller's earlier rights
// may continue. The console's watch also restarts when the caller gains a role.
func filterHolds(procedure string, perm *argonv1.Permission, before, now authz.Rights) bool {
	if procedure == argonv1connect.WatchServiceWatchClusterProcedure && !before.Includes(now) {
		return false
	}
	return perm.GetScope() != argonv1.AccessScope_ACCESS_SCOPE_ANY_PROJECT || now.Includes(before)
}

// untilRevoked waits until a call loses its authorization, and reports whether that happened before
// ctx ended. The callback reports whether the call is authorized, and the last argument is the
// callback's initial result. A call that was never authorized is not aborted here, because the
// interceptor rejects it with a proper error.
func untilRevoked(ctx context.Context, env *resource.Env, authorized func(*catalog.State) bool, was bool) bool {
	var expired <-chan time.Time
	if c := resource.CallerFrom(ctx); c.Kind != resource.Server && c.Expires.After(env.Now()) {
		expired = time.After(c.Expires.Sub(env.Now()))
	}
	for {
		changed := env.View.ChangedAmong(catalog.KindClient, catalog.KindServer, catalog.KindCredential,
			catalog.KindUser, catalog.KindGroup, catalog.KindCluster)
		is := authorized(env.View.State())
		if was && !is {
			return true
		}
		was = is
		select {
		case <-changed:
		case <-expired:
			return true
		case <-ctx.Done():
			return false
		}
	}
}
