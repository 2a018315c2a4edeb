package peerlimit

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
)

// HTTP limits the servers that call an HTTP server over TLS. Its exported fields are required.
type HTTP struct {
	Limits
	// MaxMessage is the size of the largest request message. Handlers read a stream one message at
	// a time, so a request body counts as no more than that.
	MaxMessage int
	// Limited returns the ID of a connection's peer, and whether the limits apply to it.
	Limited func(tls.ConnectionState) (serverID string, limited bool)

	usage
	counted sync.Map // net.Conn to server ID
}

// Apply adds the limits to a server that has not started yet.
func (h *HTTP) Apply(s *http.Server) {
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(next, w, r) })
	s.ConnState = h.connState
}

// connState counts a connection when it first becomes active, which is after the TLS handshake.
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
	if !limited {
		next.ServeHTTP(w, r)
		return
	}
	if !h.requests.Acquire(id, 1, h.Requests) {
		http.Error(w, ErrExceeded.Error(), http.StatusTooManyRequests)
		return
	}
	defer h.requests.Release(id, 1)
	size := len(r.RequestURI) + headerBytes(r.Header)
	if compressed(r.Header) {
		size += h.MaxMessage
	}
	if !h.bytes.Acquire(id, size, h.Bytes) {
		http.Error(w, ErrExceeded.Error(), http.StatusTooManyRequests)
		return
	}
	defer h.bytes.Release(id, size)
	body := &countedBody{ReadCloser: r.Body, port: h, serverID: id}
	defer body.release()
	r = r.WithContext(r.Context()) // a handler must not modify the original
	r.Body = body
	next.ServeHTTP(countedWriter{w, h, id}, r)
}

// compressed reports whether a request may be larger in memory than on the wire.
func compressed(h http.Header) bool {
	return h.Get("Content-Encoding")+h.Get("Connect-Content-Encoding")+h.Get("Grpc-Encoding") != ""
}

// countedBody counts the bytes that were read until the request ends.
type countedBody struct {
	io.ReadCloser
	port     *HTTP
	serverID string

	mu       sync.Mutex // a handler's goroutine may still read when the handler returns
	held     int
	released bool
}

func (b *countedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	if more := min(n, b.port.MaxMessage-b.held); more > 0 && !b.released {
		if !b.port.bytes.Acquire(b.serverID, more, b.port.Bytes) {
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
	b.port.bytes.Release(b.serverID, b.held)
}

// countedWriter counts response data while it waits for the peer to read it.
type countedWriter struct {
	http.ResponseWriter
	port     *HTTP
	serverID string
}

func (w countedWriter) Write(p []byte) (int, error) {
	if !w.port.bytes.Acquire(w.serverID, len(p), w.port.Bytes) {
		return 0, ErrExceeded
	}
	defer w.port.bytes.Release(w.serverID, len(p))
	return w.ResponseWriter.Write(p)
}

// Flush implements http.Flusher, which streaming handlers require.
func (w countedWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Unwrap supports http.ResponseController.
func (w countedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
