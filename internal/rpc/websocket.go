package rpc

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
)

// Browsers cannot stream a request body, so they call bidirectional RPCs through a WebSocket at
// webSocketPrefix plus the procedure. Binary messages carry the two bodies of a Connect streaming
// call unchanged, and a text message ends the request's body. The call passes through the same handlers as any
// other, and so is authenticated, authorized, audited, forwarded and revoked in the same way.
const (
	webSocketPrefix   = "/ws"
	webSocketProtocol = "argon.v1"
	// sessionProtocol prefixes the subprotocol that replaces sessionHeader, because a page cannot set
	// the headers of a WebSocket.
	sessionProtocol = "session."
	// probeInterval is the time between two empty messages to the client.
	probeInterval = 5 * time.Second
)

func serveWebSocket(w http.ResponseWriter, r *http.Request, api http.Handler) {
	procedure := strings.TrimPrefix(r.URL.Path, webSocketPrefix)
	if method := methodOf(procedure); method == nil || !method.IsStreamingClient() || resource.CallerFrom(r.Context()).Server() != nil {
		http.NotFound(w, r)
		return
	}
	socket, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{webSocketProtocol}})
	if err != nil {
		return // Accept has written the response, for example to a request from another origin.
	}
	conn := websocket.NetConn(r.Context(), socket, websocket.MessageBinary)
	ctx, cancel := context.WithCancel(r.Context())
	body, sink := io.Pipe()
	tunnel := &webSocketCall{Conn: conn, header: http.Header{}, body: body}
	var helpers sync.WaitGroup
	helpers.Go(func() {
		defer cancel()
		sink.CloseWithError(copyBody(ctx, sink, socket))
	})
	helpers.Go(func() {
		defer cancel()
		probe(ctx, conn)
	})
	defer helpers.Wait()
	defer cancel()
	defer conn.Close()
	defer body.Close()

	call := r.Clone(ctx)
	call.Method, call.URL, call.Body, call.ContentLength = http.MethodPost, &url.URL{Path: procedure}, io.NopCloser(body), -1
	call.ProtoMajor, call.ProtoMinor = 2, 0 // Connect requires HTTP/2 for full duplex.
	call.Header = http.Header{
		"Content-Type": {"application/connect+proto"}, "Cookie": r.Header["Cookie"],
		"Authorization": r.Header["Authorization"],
	}
	call.Header.Set(client.ProjectHeader, r.URL.Query().Get("project"))
	for protocol := range strings.SplitSeq(r.Header.Get("Sec-WebSocket-Protocol"), ",") {
		if half, ok := strings.CutPrefix(strings.TrimSpace(protocol), sessionProtocol); ok {
			call.Header.Set(sessionHeader, half)
		}
	}
	peerlimit.ServeTunneled(api, tunnel, call)
}

// probe returns once the client has gone. The reader cannot notice that while the call does not consume its input.
func probe(ctx context.Context, conn io.Writer) {
	for backoff.Sleep(ctx, probeInterval) == nil {
		if _, err := conn.Write(nil); err != nil {
			return
		}
	}
}

// copyBody copies the request's body from the socket, and returns once the socket has closed.
func copyBody(ctx context.Context, body io.WriteCloser, socket *websocket.Conn) error {
	for {
		kind, message, err := socket.Reader(ctx)
		if err != nil {
			return context.Canceled
		}
		var to io.Writer = body
		if kind == websocket.MessageText {
			to, _ = io.Discard, body.Close() // Closing a pipe cannot fail.
		}
		if _, err := io.Copy(to, message); err != nil {
			return context.Canceled
		}
	}
}

// webSocketCall is the http.ResponseWriter of a tunneled call.
type webSocketCall struct {
	net.Conn
	header http.Header
	body   io.Closer
}

// SetReadDeadline serves http.ResponseController. It supports only a deadline that has passed, which ends the request's body.
func (c *webSocketCall) SetReadDeadline(t time.Time) error {
	if t.IsZero() || t.After(time.Now()) {
		return http.ErrNotSupported
	}
	return c.body.Close()
}

func (c *webSocketCall) Header() http.Header { return c.header }

// WriteHeader does nothing, because Connect reports a stream's errors in its body.
func (*webSocketCall) WriteHeader(int) {}

func (*webSocketCall) Flush() {}
