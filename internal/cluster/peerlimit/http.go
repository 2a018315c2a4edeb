package peerlimit

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"

	"github.com/argon-cluster/argon/internal/host/h2conn"
	"github.com/argon-cluster/argon/internal/host/pace"
)

// HTTP enforces limits on each server and each user that calls an HTTPS server. Its exported fields are
// required.
type HTTP struct {
	Limits
	// BodyCost returns the memory that a handler may need once it has read n bytes of a request's body. It must not decrease.
	BodyCost func(n int) int
	// Limited returns the ID of the server or the user that has a connection's certificate, and whether the limits apply to it.
	// It gets the header of a request, and nil for the connection itself.
	Limited func(tls.ConnectionState, http.Header) (peerID string, limited bool)

	usage
	counted sync.Map // net.Conn to peer ID
	turns   pace.Callers
}

// origin describes where a request came from. Its pointers may be nil.
type origin struct {
	port    *HTTP
	pending *PendingConn
	// request counts the request itself as unauthenticated.
	request *PendingConn
	// endTurn is set together with request. It lets the next unauthenticated request from the same address start.
	endTurn func()
	// peerID is set if the request counts toward the limits of its connection's certificate.
	peerID string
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
	h2conn.Gate(s, func(state tls.ConnectionState) bool {
		_, limited := h.Limited(state, nil)
		return !limited && len(state.VerifiedChains) > 0
	})
}

// ServeUser serves a request within a user's limits. A handler calls it once a peer without a certificate has presented
// that user's token. The connection stops counting as unauthenticated, unless the user has too many.
func ServeUser(next http.Handler, w http.ResponseWriter, r *http.Request, userID string) {
	o := originOf(r)
	if o.request != nil {
		o.request.Authenticated()
		o.endTurn()
		o.pending.authenticatedAs(userID)
	}
	if o.port == nil {
		next.ServeHTTP(w, r) // The request came through the admin socket.
		return
	}
	o.port.serveLimited(next, w, r, userID)
}

// ServeTunneled serves a call that a handler has unwrapped from its request, with a new body and a new writer. The call counts
// toward the same certificate's limits as that request.
func ServeTunneled(next http.Handler, w http.ResponseWriter, call *http.Request) {
	if o := originOf(call); o.peerID != "" {
		o.port.serveLimited(next, w, call, o.peerID)
		return
	}
	next.ServeHTTP(w, call)
}

// pendingOf returns the PendingConn below a TLS connection, or nil.
func pendingOf(conn net.Conn) *PendingConn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	pending, _ := conn.(*PendingConn)
	return pending
}

// connState counts a connection against the peer's connection limit when the connection becomes active. That happens after the
// TLS handshake, and after each idle period, during which the certificate may have been revoked.
func (h *HTTP) connState(conn net.Conn, state http.ConnState) {
	if state == http.StateIdle {
		return
	}
	if id, ok := h.counted.LoadAndDelete(conn); ok {
		h.connections.Release(id.(string), 1)
	}
	secure, ok := conn.(*tls.Conn)
	if !ok || state != http.StateActive {
		return
	}
	if pending := pendingOf(conn); pending != nil && len(secure.ConnectionState().VerifiedChains) > 0 {
		pending.Authenticated()
	}
	id, limited := h.Limited(secure.ConnectionState(), nil)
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
	id, limited := h.Limited(*r.TLS, r.Header)
	if limited {
		o := originOf(r)
		o.peerID = id
		h.serveLimited(next, w, r.WithContext(context.WithValue(r.Context(), originKey{}, o)), id)
		return
	}
	if len(r.TLS.VerifiedChains) > 0 {
		next.ServeHTTP(w, r)
		return
	}
	servePending(next, w, r)
}

// servePending serves a request that counts toward no peer's limits. It counts as unauthenticated instead.
func servePending(next http.Handler, w http.ResponseWriter, r *http.Request) {
	o := originOf(r)
	if o.pending == nil {
		next.ServeHTTP(w, r)
		return
	}
	// A handler costs about as much as a connection. It is counted separately, because a token in another request can exempt
	// its connection at any time.
	o.request = o.pending.pending.Track(o.pending)
	defer h2conn.AfterResponse(r, o.request.Authenticated)
	o.request.Charge(RequestBytes(r))
	var err error
	if o.endTurn, err = o.pending.pending.requests.Await(r.Context(), o.pending.address, turnTime); err != nil {
		refuse(w, r)
		return
	}
	r = r.WithContext(context.WithValue(r.Context(), originKey{}, o))
	r.Body = &countedBody{ReadCloser: r.Body, cost: o.port.BodyCost, acquire: func(n int) bool {
		o.request.Charge(n)
		return true
	}}
	next.ServeHTTP(w, r)
}

func (h *HTTP) serveLimited(next http.Handler, w http.ResponseWriter, r *http.Request, id string) {
	if !h.requests.Acquire(id, 1, h.Requests) {
		servePending(http.HandlerFunc(refuse), w, r)
		return
	}
	defer h2conn.AfterResponse(r, func() { h.requests.Release(id, 1) })
	size := RequestBytes(r)
	if !h.bytes.Acquire(id, size, h.Bytes) {
		servePending(http.HandlerFunc(refuse), w, r)
		return
	}
	defer h2conn.AfterResponse(r, func() { h.bytes.Release(id, size) })
	endTurn, err := h.turns.Await(r.Context(), id, turnTime)
	if err != nil {
		refuse(w, r)
		return
	}
	defer endTurn()
	body := &countedBody{ReadCloser: r.Body, cost: h.BodyCost, acquire: func(n int) bool { return h.bytes.Acquire(id, n, h.Bytes) }}
	defer func() { h.bytes.Release(id, body.end()) }()
	r = r.WithContext(r.Context()) // a handler must not modify the original
	r.Body = body
	next.ServeHTTP(countedWriter{w, h, id}, r)
}

func refuse(w http.ResponseWriter, _ *http.Request) {
	http.Error(w, ErrExceeded.Error(), http.StatusTooManyRequests)
}

// RequestBytes estimates the memory of a request before its body is read.
func RequestBytes(r *http.Request) int {
	// Each name of a header field, a trailer field or a query parameter takes an entry in a map.
	const entryBytes = 128
	entries := len(r.Header) + len(r.Trailer) + strings.Count(r.URL.RawQuery, "&")
	return len(r.RequestURI) + headerBytes(r.Header) + entryBytes*entries
}

// countedBody counts the cost of a request body before a handler gets its bytes. Handlers cannot do that themselves, because
// Connect decodes a message, and then waits for the end of the body, before it calls them.
type countedBody struct {
	io.ReadCloser
	cost    func(read int) int
	acquire func(n int) bool

	mu         sync.Mutex // a handler's goroutine may still read when the handler returns
	read, held int
	ended      bool
}

func (b *countedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.read += n
	if more := b.cost(b.read) - b.held; more > 0 && !b.ended {
		if !b.acquire(more) {
			return 0, ErrExceeded
		}
		b.held += more
	}
	return n, err
}

// end stops the counting, and returns the total that was acquired.
func (b *countedBody) end() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
	return b.held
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
