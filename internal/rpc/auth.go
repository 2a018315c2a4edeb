package rpc

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/clusters"
)

// ForSocket attributes every call to the local administrator.
func ForSocket(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(resource.WithCaller(r.Context(), resource.Caller{Kind: resource.Admin})))
	})
}

const (
	// maxAdmission limits the request size in bytes for a caller without a certificate, such as a
	// server that asks to join. admissionTimeout limits how long such a caller may take to send the
	// request.
	maxAdmission     = 64 << 10
	admissionTimeout = 20 * time.Second
)

// ForTLS attributes every call to the identity in the caller's client certificate, which the TLS
// layer has verified against the cluster CA. A caller without a certificate is anonymous until the
// API has verified the caller's token.
func ForTLS(h http.Handler, identify func(tls.ConnectionState) (resource.Caller, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var c resource.Caller
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			var err error
			if c, err = identify(*r.TLS); err != nil {
				http.Error(w, "certificate does not belong to this cluster", http.StatusForbidden)
				return
			}
			if c.Kind == resource.Server && !c.ConfinedCert {
				c.Payer = r.Header.Get(payerHeader)
			}
			if c, err = originalCaller(c, r.Header.Get(callerHeader)); err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
		}
		if c.By == nil {
			c.Address, _, _ = net.SplitHostPort(r.RemoteAddr)
		}
		h.ServeHTTP(w, r.WithContext(resource.WithCaller(r.Context(), c)))
	})
}

// authenticated identifies the callers that have a session or an API token. An anonymous caller can
// only log in, join the cluster, download the installer, or renew a server certificate. These
// requests are limited in size and duration, and any other is rejected without being read.
func (a *API) authenticated(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, c, token := r.Context(), resource.CallerFrom(r.Context()), bearerToken(r)
		var err error
		switch {
		case allowsAnonymous(r.URL.Path):
			r.Body = http.MaxBytesReader(nil, r.Body, maxAdmission)
			// If the deadline cannot be set, the worst outcome is a slow call.
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(admissionTimeout))
		case token != "" && c.Server() == nil:
			var userID string
			if c, userID, err = a.identifyBearer(ctx, c.Address, token); err == nil {
				peerlimit.ServeUser(h, w, r.WithContext(resource.WithCaller(ctx, c)), userID)
				return
			}
			a.audit(ctx, auditedCall{procedure: r.URL.Path, err: err})
		case c.Kind == resource.Anonymous:
			err = errNoCertificate()
		}
		if err != nil {
			a.refuseCall(w, r, err)
			return
		}
		h.ServeHTTP(w, r.WithContext(resource.WithCaller(ctx, c)))
	})
}

// identifyBearer returns the caller that a token proves, and the ID of the token's user.
func (a *API) identifyBearer(ctx context.Context, address, token string) (c resource.Caller, userID string, err error) {
	err = a.confirmDenial(ctx, func(env *resource.Env, st *catalog.State) error {
		credential := authn.FindCredential(st, token)
		c = resource.Caller{
			Kind: resource.Bearer, ID: credential.GetMeta().GetId(), Expires: credential.GetExpires().AsTime(),
			Address: address,
		}
		userID = credential.GetUserId()
		return checkCredential(st, c, env.Now())
	})
	return c, userID, err
}

// inProject selects the project that a request names. RPCs that act on the cluster or on an account
// have no project, so a client can send the same header with every call.
func (a *API) inProject(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := r.Header.Get(client.ProjectHeader)
		if name != "" && takesProject(permissionOf(r.URL.Path)) {
			if err := resource.CheckName(catalog.KindProject, name); err != nil {
				a.refuseCall(w, r, err)
				return
			}
			r = r.WithContext(resource.WithProject(r.Context(), name))
		}
		h.ServeHTTP(w, r)
	})
}

// allowsAnonymous reports whether path may be requested without a certificate.
func allowsAnonymous(path string) bool {
	return permissionOf(path).GetAudience() == argonv1.Audience_AUDIENCE_ANYONE || strings.HasPrefix(path, clusters.InstallPath)
}

// refuse rejects a request without reading it, using the error format of its protocol.
func refuse(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	if answer := connect.NewErrorWriter(); answer.IsSupported(r) {
		_ = answer.Write(w, r, err) // This fails only if the caller has disconnected.
		return
	}
	http.Error(w, err.Message(), webStatus(err.Code()))
}

func errNoCertificate() *resource.Error {
	return resource.Errorf(resource.ReasonNoCertificate, "a login, an API token or a client certificate is required").
		Suggest(resource.Remedy(resource.ActionLogIn, "session", ""))
}

// stillKnown reports whether the calling server is still in the catalog, and its record has the
// serial number of the certificate that the server presented.
func stillKnown(st *catalog.State, c resource.Caller) bool {
	s := st.Servers.Get(c.ID)
	return s != nil && s.GetCertificateSerial() == c.Serial
}
