package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file balances requests among backends. A request moves on to another backend only if the first one cannot have
// acted on it, or if it is safe to repeat.

const (
	dialTimeout = 2 * time.Second
	// avoidTime is how long a backend is tried last after a failed connection.
	avoidTime = 5 * time.Second
	// holdTime is how long a route may be without a working backend before its requests stop waiting.
	holdTime      = 30 * time.Second
	retryInterval = 100 * time.Millisecond
	// maxRepeats limits how often a request is sent again, because it may be what makes backends crash.
	maxRepeats = 2
	// removalGrace is how long a request may continue after its backend has left the table.
	removalGrace       = 10 * time.Second
	maxIdleConnections = 128
	// backendIdleTimeout is shorter than that of common servers, such as Gunicorn's two seconds. A POST fails if the backend
	// closes the connection just as it is reused.
	backendIdleTimeout = 1500 * time.Millisecond
	// continueTimeout is how long a backend may take to accept or refuse a body that the client has announced.
	continueTimeout = time.Second
)

var (
	errNoBackend = errors.New("no healthy instance")
	errDial      = errors.New("connect to the target")
)

type dialFunc func(context.Context, Backend) (net.Conn, error)

// backend holds the connections to a Backend.
type backend struct {
	http1, http2 *http.Transport
	// removed is done once the backend has left the table.
	removed     context.Context
	markRemoved context.CancelFunc
	failedAt    atomic.Pointer[time.Time]
}

// dialer opens the connections to backends.
type dialer struct {
	dial dialFunc
	// writers has a slot for each write in progress to a gRPC backend. While such a backend does not read, the transport
	// keeps a buffer of up to 512 KiB for each call, even after its client has gone.
	writers *fairShare[Backend]
}

// watchedConn has a slot in a fairShare during each write. It is closed if it loses the slot.
type watchedConn struct {
	net.Conn

	backend Backend
	writers *fairShare[Backend]
}

func (c watchedConn) Write(p []byte) (int, error) {
	defer c.writers.admit(c.backend, func() { _ = c.Close() })()
	return c.Conn.Write(p)
}

func newBackend(config Backend, d dialer) *backend {
	b := &backend{}
	b.removed, b.markRemoved = context.WithCancel(context.Background())
	b.http1 = &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			conn, err := d.dial(ctx, config)
			if err != nil {
				b.failedAt.Store(new(time.Now()))
				return nil, fmt.Errorf("%w: %w", errDial, err)
			}
			return conn, nil
		},
		MaxIdleConnsPerHost: maxIdleConnections, IdleConnTimeout: backendIdleTimeout,
		MaxResponseHeaderBytes: maxHeaderBytes, ExpectContinueTimeout: continueTimeout, DisableCompression: true,
	}
	b.http2 = b.http1.Clone()
	b.http2.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := b.http1.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watchedConn{conn, config, d.writers}, nil
	}
	b.http2.Protocols = &http.Protocols{}
	b.http2.Protocols.SetUnencryptedHTTP2(true)
	b.http2.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: receiveWindow, WriteByteTimeout: stallTimeout}
	return b
}

func (b *backend) remove() {
	b.markRemoved()
	b.http1.CloseIdleConnections()
	b.http2.CloseIdleConnections()
}

func (b *backend) avoided() bool {
	at := b.failedAt.Load()
	return at != nil && time.Since(*at) < avoidTime
}

// candidates returns the healthy backends in the order in which a request tries them.
func (r *route) candidates() []*backend {
	if len(r.healthy) < 2 {
		return r.healthy
	}
	first := int(r.turn.Add(1)) % len(r.healthy)
	var preferred, avoided []*backend
	for _, b := range slices.Concat(r.healthy[first:], r.healthy[:first]) {
		if b.avoided() {
			avoided = append(avoided, b)
		} else {
			preferred = append(preferred, b)
		}
	}
	return append(preferred, avoided...)
}

// mayWait records that a request found no backend, and reports whether it should try again.
func (r *route) mayWait() bool {
	now := time.Now()
	if !r.Hold {
		r.failingSince.Store(nil)
		return false
	}
	r.failingSince.CompareAndSwap(nil, &now)
	since := r.failingSince.Load()
	return since == nil || now.Sub(*since) < holdTime
}

// balancer implements http.RoundTripper for requests whose context has an exchange.
type balancer struct{ table *atomic.Pointer[table] }

func (l balancer) RoundTrip(req *http.Request) (*http.Response, error) {
	x, repeats := exchangeOf(req.Context()), 0
	for r := x.route; r != nil; r = l.table.Load().routes[r.ID] {
		err := errNoBackend
		for _, b := range r.candidates() {
			var res *http.Response
			var sent bool
			if res, sent, err = b.send(x, req); err == nil {
				r.failingSince.Store(nil)
				return res, nil
			}
			if sent {
				repeats++
			}
			if req.Context().Err() != nil || sent && (!isRepeatable(req) || repeats > maxRepeats) {
				return nil, err
			}
		}
		if !r.mayWait() || backoff.Sleep(req.Context(), retryInterval) != nil {
			return nil, err
		}
	}
	return nil, errNoBackend
}

func isRepeatable(req *http.Request) bool {
	return req.Body == nil && (req.Method == http.MethodGet || req.Method == http.MethodHead || req.Method == http.MethodOptions)
}

func isGRPC(req *http.Request) bool {
	contentType := req.Header.Get("Content-Type")
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && req.ProtoMajor == 2 && !strings.HasPrefix(rest, "-web")
}

// send makes one attempt. After an error, sent reports whether the backend may have received the request.
func (b *backend) send(x *exchange, req *http.Request) (res *http.Response, sent bool, err error) {
	ctx, cancel := context.WithCancel(req.Context())
	attempt, transport := req.WithContext(ctx), b.http1
	body := &attemptBody{ReadCloser: req.Body}
	if x.stream != nil {
		// If the backend ends the call first, the transport must interrupt its read. ReverseProxy's wrapper ignores Close.
		transport, body.ReadCloser = b.http2, x.stream
	}
	if req.Body != nil {
		attempt.Body = body
	}
	// A backend on a lost server never closes its connections.
	giveUp := func() { time.AfterFunc(removalGrace, cancel) }
	if isRepeatable(req) {
		giveUp = cancel
	}
	stop := context.AfterFunc(b.removed, giveUp)
	res, err = transport.RoundTrip(attempt)
	if stop(); err != nil {
		cancel()
		_ = body.Close() // The transport may not have closed it yet.
		return nil, !errors.Is(err, errDial) || body.state.Load() == bodyInUse, err
	}
	x.unwatch = context.AfterFunc(b.removed, func() { time.AfterFunc(removalGrace, x.cancel) })
	return res, true, nil
}

// attemptBody keeps a request's body available for the next attempt, unless this attempt has read from it.
type attemptBody struct {
	io.ReadCloser

	state atomic.Int32
}

const (
	bodyUnread = iota
	bodyInUse
	bodyReleased
)

func (b *attemptBody) Read(p []byte) (int, error) {
	if b.state.CompareAndSwap(bodyUnread, bodyInUse); b.state.Load() == bodyReleased {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.ReadCloser.Read(p)
}

func (b *attemptBody) Close() error {
	if b.state.CompareAndSwap(bodyUnread, bodyReleased); b.state.Load() == bodyReleased {
		return nil
	}
	return b.ReadCloser.Close()
}
