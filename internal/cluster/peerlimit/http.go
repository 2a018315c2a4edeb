package peerlimit

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
)

// HTTP enforces limits on each server and each user that calls an HTTPS server. Its exported fields are
// required.
type HTTP struct {
	Limits
	// MaxMessage is the size in bytes of the largest request message. Handlers read a stream one
	// message at a time, so a request body counts as at most MaxMessage bytes.
	MaxMessage int
	// Limited returns the ID of the server or the user that has a connection's certificate, and whether the limits apply to it.
	Limited func(tls.ConnectionState) (peerID string, limited bool)

	usage
	counted sync.Map // net.Conn to peer ID
}

// origin describes where a request came from. Its pointers may be nil.
type origin struct {
	port    *HTTP
	pending *PendingConn
	// request counts the request itself as unauthenticated.
	request *PendingConn
}

type originKey struct{}

func originOf(r *http.Request) origin {
	o, _ := r.Context().Value(originKey{}).(origin)
	return o
}

// Apply adds the limits to an HTTP server that has not started yet. If the server's TLS listener
// wraps a Pending.Listener, each connection counts as unauthenticated until it sends a request with
// a verified certificate.
func (h *HTTP) Apply(s *http.Server) {
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(next, w, r) })
	s.ConnState = h.connState
	s.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		return context.WithValue(ctx, originKey{}, origin{port: h, pending: pendingOf(conn)})
	}
}

// ServeUser serves a request within a user's limits. A handler calls it once a peer without a certificate has presented
// that user's token. The connection stops counting as unauthenticated, unless the user has too many.
func ServeUser(next http.Handler, w http.ResponseWriter, r *http.Request, userID string) {
	o := originOf(r)
	if o.request != nil {
		o.request.Authenticated()
		o.pending.authenticatedAs(userID)
	}
	if o.port == nil {
		next.ServeHTTP(w, r) // The request came through the admin socket.
		return
	}
	o.port.serveLimited(next, w, r, userID)
}

// pendingOf returns the PendingConn below a TLS connection, or nil.
func pendingOf(conn net.Conn) *PendingConn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	pending, _ := conn.(*PendingConn)
	return pending
}

// connState counts a connection against the peer's connection limit when the connection first
// becomes active. That happens after the TLS handshake.
func (h *HTTP) connState(conn net.Conn, state http.ConnState) {
	if state == http.StateClosed || state == http.StateHijacked {
		if id, ok := h.counted.LoadAndDelete(conn); ok {
			h.connections.Release(id.(string), 1)
		}
		return
	}
	secure, ok := conn.(*tls.Conn)
	if _, counted := h.counted.Load(conn); !ok || counted || state != http.StateActive {
		return
	}
	if pending := pendingOf(conn); pending != nil && len(secure.ConnectionState().VerifiedChains) > 0 {
		pending.Authenticated()
	}
	id, limited := h.Limited(secure.ConnectionState())
	if !limited {
		return
	}
	if !h.connections.Acquire(id, 1, h.Connections) {
		_ = secure.NetConn().Close()
		return
	}
	h.counted.Store(conn, id)
}

func (h *HTTP) serve(next http.Handler, w http.ResponseWriter, r *http.Request) {
	id, limited := h.Limited(*r.TLS)
	if limited {
		h.serveLimited(next, w, r, id)
		return
	}
	o := originOf(r)
	if o.pending == nil || len(r.TLS.VerifiedChains) > 0 {
		next.ServeHTTP(w, r)
		return
	}
	// A handler costs about as much as a connection. It is counted separately, because a token in another request can exempt
	// its connection at any time.
	o.request = o.pending.pending.Track(o.pending)
	defer o.request.Authenticated()
	o.request.Charge(requestBytes(r))
	serveAndFlush(next, w, r.WithContext(context.WithValue(r.Context(), originKey{}, o)))
}

// serveAndFlush returns only when an HTTP/2 client has accepted the response. Otherwise net/http would wait for that after
// the handler, and keep the request in memory when it no longer counts.
func serveAndFlush(next http.Handler, w http.ResponseWriter, r *http.Request) {
	next.ServeHTTP(w, r)
	if r.ProtoMajor == 2 {
		_ = http.NewResponseController(w).Flush() // It fails if the client has gone.
	}
}

func (h *HTTP) serveLimited(next http.Handler, w http.ResponseWriter, r *http.Request, id string) {
	if !h.requests.Acquire(id, 1, h.Requests) {
		http.Error(w, ErrExceeded.Error(), http.StatusTooManyRequests)
		return
	}
	defer h.requests.Release(id, 1)
	size := requestBytes(r)
	if !h.bytes.Acquire(id, size, h.Bytes) {
		http.Error(w, ErrExceeded.Error(), http.StatusTooManyRequests)
		return
	}
	defer h.bytes.Release(id, size)
	body := &countedBody{ReadCloser: r.Body, port: h, peerID: id}
	defer body.release()
	r = r.WithContext(r.Context()) // a handler must not modify the original
	r.Body = body
	serveAndFlush(next, countedWriter{w, h, id}, r)
}

// requestBytes estimates the memory of a request before its body is read.
func requestBytes(r *http.Request) int {
	const trailerBytes = 128 // net/http moves each name in the Trailer header to two maps.
	return len(r.RequestURI) + headerBytes(r.Header) + trailerBytes*len(r.Trailer)
}

// countedBody counts the bytes read from a request body against the caller's limit. They stay
// counted until the request ends.
type countedBody struct {
	io.ReadCloser
	port   *HTTP
	peerID string

	mu       sync.Mutex // a handler's goroutine may still read when the handler returns
	held     int
	released bool
}

func (b *countedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	if more := min(n, b.port.MaxMessage-b.held); more > 0 && !b.released {
		if !b.port.bytes.Acquire(b.peerID, more, b.port.Bytes) {
			return 0, ErrExceeded
		}
		b.held += more
	}
	return n, err
}

func (b *countedBody) release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.released = true
	b.port.bytes.Release(b.peerID, b.held)
}

// countedWriter counts response data against the caller's byte limit until the caller has read that
// data.
type countedWriter struct {
	http.ResponseWriter
	port   *HTTP
	peerID string
}

func (w countedWriter) Write(p []byte) (int, error) {
	if !w.port.bytes.Acquire(w.peerID, len(p), w.port.Bytes) {
		return 0, ErrExceeded
	}
	defer w.port.bytes.Release(w.peerID, len(p))
	return w.ResponseWriter.Write(p)
}

// Flush implements http.Flusher, which streaming handlers require.
func (w countedWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Unwrap supports http.ResponseController.
func (w countedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
