package rpc

import (
	"context"
	"crypto/tls"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/clusterops"
)

// ForSocket attributes every call to the local administrator.
func ForSocket(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(ops.WithCaller(r.Context(), ops.Caller{Kind: ops.Admin})))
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
// layer has verified against the cluster CA. A caller without a certificate can make only three
// requests: join the cluster, download the installer with a token, or renew a server certificate.
// These requests are limited in size and duration. Any other request without a certificate is
// rejected without being read.
func ForTLS(h http.Handler, identify func(tls.ConnectionState) (ops.Caller, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var c ops.Caller
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			var err error
			if c, err = identify(*r.TLS); err != nil {
				http.Error(w, "certificate does not belong to this cluster", http.StatusForbidden)
				return
			}
			if c, err = originalCaller(c, r.Header.Get(callerHeader)); err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
		}
		if c.Kind == ops.Anonymous {
			if !allowsAnonymous(r.URL.Path) {
				refuse(w, r, toConnect(errNoCertificate()))
				return
			}
			r.Body = http.MaxBytesReader(w, r.Body, maxAdmission)
			// If the deadline cannot be set, the worst outcome is a slow call.
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(admissionTimeout))
		}
		h.ServeHTTP(w, r.WithContext(ops.WithCaller(r.Context(), c)))
	})
}

// allowsAnonymous reports whether path may be requested without a certificate.
func allowsAnonymous(path string) bool {
	return permissionOf(path).GetAudience() == argonv1.Audience_AUDIENCE_ANYONE || strings.HasPrefix(path, clusterops.InstallPath)
}

// refuse rejects a request without reading it, using the error format of its protocol.
func refuse(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	if answer := connect.NewErrorWriter(); answer.IsSupported(r) {
		_ = answer.Write(w, r, err) // This fails only if the caller has disconnected.
		return
	}
	http.Error(w, err.Message(), webStatus(err.Code()))
}

func errNoCertificate() *ops.Error {
	return ops.Errorf(ops.ReasonNoCertificate, "client certificate required").
		Suggest(ops.Remedy(ops.ActionCreate, "client", ""))
}

// stillKnown reports whether the calling server is still in the catalog, and its record has the
// serial number of the certificate that the server presented.
func stillKnown(st *catalog.State, c ops.Caller) bool {
	s := st.Servers.Get(c.ID)
	return s != nil && s.GetCertificateSerial() == c.Serial
}

// interceptor authorizes each call and maps each error to its Connect code.
type interceptor struct{ api *API }

func (i interceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		err := i.api.authorize(ctx, req.Spec().Procedure)
		if err == nil {
			err = i.api.authorizeObject(ctx, req.Spec().Procedure, req.Any())
		}
		if err == nil {
			var res connect.AnyResponse
			res, err = next(ctx, req)
			if i.api.audit(ctx, req.Spec().Procedure, req.Any(), err); err == nil {
				return res, nil
			}
		}
		return nil, i.api.asConnect(ctx, req.Spec().Procedure, err)
	}
}

func (i interceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (i interceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		err := i.api.authorize(ctx, conn.Spec().Procedure)
		if err == nil {
			err = next(ctx, &checkedStream{conn, func(first any) error {
				if err := i.api.authorizeObject(ctx, conn.Spec().Procedure, first); err != nil {
					return err
				}
				i.api.audit(ctx, conn.Spec().Procedure, first, nil)
				return nil
			}})
		}
		if err != nil {
			return i.api.asConnect(ctx, conn.Spec().Procedure, err)
		}
		return nil
	}
}

// checkedStream authorizes and audits a streaming call when its first message arrives, because that
// message names the object that the call acts on.
type checkedStream struct {
	connect.StreamingHandlerConn
	check func(first any) error // nil after it has succeeded
}

// Receive implements connect.StreamingHandlerConn.
func (s *checkedStream) Receive(m any) error {
	if err := s.StreamingHandlerConn.Receive(m); err != nil || s.check == nil {
		return err
	}
	if err := s.check(m); err != nil {
		return err
	}
	s.check = nil
	return nil
}
