// Package h2conn follows the frames of HTTP/2 connections (RFC 9113), so that a server can account for the memory that its
// HTTP/2 library holds outside the handlers. The limits themselves belong to the servers.
package h2conn

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"

	"golang.org/x/net/http2"

	"github.com/argon-cluster/argon/internal/host/splice"
)

// Gate makes the handler of a TLS server, which has not started yet, see all HTTP/2 requests that cost memory. Call it after setting
// the server's ConnState.
//
// Package net/http answers some invalid requests itself, and keeps each of them in memory until the client accepts the answer. With
// Gate, a connection has at most one request that has not reached the handler. [AfterResponse] covers the time after the handler.
//
// The optional function isRelay selects the trusted peers that send the requests of many clients over one connection.
// Their streams do not share a flow control window, which one request whose body is not being read could use up.
//
//nolint:staticcheck // Before Go 1.27, net/http serves HTTP/2 over TLS only on a *tls.Conn, whose frames cannot be observed.
func Gate(s *http.Server, isRelay func(tls.ConnectionState) bool) {
	forClients, forRelays := &http2.Server{}, &http2.Server{MaxUploadBufferPerConnection: 1 << 30}
	_ = http2.ConfigureServer(s, forClients) // It fails only for a TLSConfig with obsolete cipher suites.
	_ = http2.ConfigureServer(s, forRelays)
	s.DisableGeneralOptionsHandler = true
	s.TLSNextProto[http2.NextProtoTLS] = func(_ *http.Server, secure *tls.Conn, h http.Handler) {
		c, h2 := newGatedConn(secure), forClients
		if isRelay != nil && isRelay(secure.ConnectionState()) {
			h2 = forRelays
		}
		ctx := h.(interface{ BaseContext() context.Context }).BaseContext() // This is how net/http passes it on.
		options := &http2.ServeConnOpts{Context: context.WithValue(ctx, connKey{}, c), BaseConfig: s, Handler: claiming(h)}
		h2.ServeConn(gatedTLSConn{c, secure}, options)
	}
	if report := s.ConnState; report != nil {
		s.ConnState = func(conn net.Conn, state http.ConnState) {
			if c, ok := conn.(gatedTLSConn); ok {
				conn = c.secure
			}
			report(conn, state)
		}
	}
}

// gatedTLSConn lets the HTTP/2 server fill in Request.TLS.
type gatedTLSConn struct {
	*gatedConn
	secure *tls.Conn
}

func (c gatedTLSConn) ConnectionState() tls.ConnectionState { return c.secure.ConnectionState() }

// GateCleartext is like [Gate] for a server without TLS or a ConnContext. The server must serve the returned listener.
func GateCleartext(s *http.Server, ln net.Listener) net.Listener {
	s.DisableGeneralOptionsHandler, s.Handler = true, claiming(s.Handler)
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) }
	return gatedListener{ln}
}

type gatedListener struct{ net.Listener }

func (l gatedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return newGatedConn(conn), nil
}

// MaxTrailers limits the trailers of a message. Each name that a request announces costs 30 times its length in memory, and
// the server takes quadratic time for those of a response.
const MaxTrailers = 64

// claiming attaches its stream to each request.
func claiming(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Trailer) > MaxTrailers {
			Disconnect(r)
		}
		s := r.Context().Value(connKey{}).(*gatedConn).claim(r.Context())
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), streamKey{}, s)))
	})
}

// Disconnect ends the calling handler with [http.ErrAbortHandler], and closes its connection if that is gated. A reset alone would
// keep the stream in memory until the client reads.
func Disconnect(r *http.Request) {
	if c, ok := r.Context().Value(connKey{}).(*gatedConn); ok {
		splice.Reset(c.Conn) // Closing a TLS connection would wait for the client.
	}
	panic(http.ErrAbortHandler)
}

// AfterResponse calls f once the whole response has been passed to the connection, or can no longer be sent. A handler defers it to
// release the request's share of its limits. Without [Gate] and for HTTP/1, it calls f at once. The function f must not block.
func AfterResponse(r *http.Request, f func()) {
	if s, _ := r.Context().Value(streamKey{}).(*stream); s == nil || !s.postpone(f) {
		f()
	}
}

type (
	connKey   struct{}
	streamKey struct{}
)
