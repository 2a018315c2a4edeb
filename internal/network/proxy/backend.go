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
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/fairshare"
)

// This file balances requests among backends. A request moves on to another backend only if the first one cannot have
// acted on it, or if it is safe to repeat.

const (
	dialTimeout = 2 * time.Second
	// maxDials limits the dials in progress to one workload. A dial outlasts its request, so a client that cancels its requests
	// could otherwise start any number.
	maxDials = 16
	// maxAttemptDials limits the dials of one attempt. The transport redials forever if a gRPC backend always answers GOAWAY.
	maxAttemptDials = 3
	// avoidTime is how long a backend is tried last after a failed connection.
	avoidTime = 5 * time.Second
	// holdTime is how long a route may be without a working backend before its requests stop waiting.
	holdTime      = 30 * time.Second
	retryInterval = 100 * time.Millisecond
	// retriesPerSecond limits the attempts of all waiting requests on backends that are down. Each can cost a TLS handshake.
	retriesPerSecond = 200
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
	errRedials   = errors.New("it keeps closing new connections")
)

type dialFunc func(context.Context, Backend) (net.Conn, error)

// backend holds the connections to a Backend.
type backend struct {
	http1, http2 *http.Transport
	// removed is done once the backend has left the table.
	removed     context.Context
	markRemoved context.CancelFunc
	failedAt    atomic.Pointer[time.Time]
	// down is set from a failed dial until the next successful one.
	down atomic.Bool
	// retries and allRetries limit the attempts of waiting requests while the backend is down. All backends share the latter.
	retries, allRetries *rate.Limiter
	dials               dialSlots
}

// dialSlots has an element for each dial in progress. The backends of one workload share it.
type dialSlots chan struct{}

// dialer opens the connections to backends.
type dialer struct {
	dial dialFunc
	// writers has a slot for each write in progress to a gRPC backend. While such a backend does not read, the transport
	// keeps a buffer of up to 512 KiB for each call, even after its client has gone.
	writers *fairshare.Slots[Backend]
	// grpc has a slot for each connection to a gRPC backend, by workload. A hostile backend can make the transport forget a
	// connection without closing it.
	grpc *fairshare.Slots[string]
	// retries enforces retriesPerSecond.
	retries *rate.Limiter
}

func newDialer(dial dialFunc) dialer {
	return dialer{
		dial: dial, writers: fairshare.New[Backend](maxRequests), grpc: fairshare.New[string](maxGRPCConnections),
		retries: rate.NewLimiter(retriesPerSecond, retriesPerSecond),
	}
}

// watchedConn has a slot in writers during each write. It is closed if it loses the slot.
type watchedConn struct {
	net.Conn

	backend Backend
	writers *fairshare.Slots[Backend]
}

func (c watchedConn) Write(p []byte) (int, error) {
	defer c.writers.Admit(c.backend, func() { _ = c.Close() })()
	return c.Conn.Write(p)
}

func newBackend(config Backend, d dialer, dials dialSlots) *backend {
	b := &backend{retries: rate.NewLimiter(rate.Every(retryInterval), 1), allRetries: d.retries, dials: dials}
	b.removed, b.markRemoved = context.WithCancel(context.Background())
	b.http1 = &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := b.dial(ctx, config, d.dial)
			if err == nil {
				b.down.Store(false)
				return conn, nil
			}
			if !errors.Is(err, context.Canceled) {
				b.down.Store(true)
				b.failedAt.Store(new(time.Now()))
			}
			return nil, fmt.Errorf("%w: %w", errDial, err)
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
		release := d.grpc.Admit(config.Target.MachineID, func() { _ = conn.Close() })
		return watchedConn{&admittedConn{conn, release}, config, d.writers}, nil
	}
	b.http2.Protocols = &http.Protocols{}
	b.http2.Protocols.SetUnencryptedHTTP2(true)
	b.http2.HTTP2 = &http.HTTP2Config{
		MaxReceiveBufferPerStream: receiveWindow, MaxReadFrameSize: bufferBytes, WriteByteTimeout: stallTimeout,
	}
	return b
}

// dial opens a connection for the exchange in ctx. It stops waiting for its turn when that exchange ends.
func (b *backend) dial(ctx context.Context, config Backend, dial dialFunc) (net.Conn, error) {
	x := exchangeOf(ctx)
	if x.dials.Add(1) > maxAttemptDials {
		return nil, errRedials
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	select {
	case b.dials <- struct{}{}:
		defer func() { <-b.dials }()
		return dial(ctx, config)
	case <-x.done:
		return nil, context.Canceled
	case <-ctx.Done():
		return nil, ctx.Err()
	}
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

// mayRetry reports whether a request that has waited may try the backend now.
func (b *backend) mayRetry() bool { return !b.down.Load() || b.retries.Allow() && b.allRetries.Allow() }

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
	x, repeats, err := exchangeOf(req.Context()), 0, errNoBackend
	for r, waited := x.route, false; r != nil; r, waited = l.table.Load().routes[r.ID], true {
		for _, b := range r.candidates() {
			if waited && !b.mayRetry() {
				continue // Another request finds out when it is back.
			}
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
	x.dials.Store(0)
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
	if x.stream != nil {
		res.Body = closeWith(ctx, res.Body)
	}
	x.unwatch = context.AfterFunc(b.removed, func() { time.AfterFunc(removalGrace, x.cancel) })
	return res, true, nil
}

// closeWith closes the body of an HTTP/2 response when ctx ends. The transport does not notice a canceled context while the
// request's body waits for the backend's flow control window, and would keep the call and its buffer.
func closeWith(ctx context.Context, body io.ReadCloser) io.ReadCloser {
	b := closeOnceBody{body, sync.OnceValue(body.Close)} // Each call would credit the unread data to the connection's window.
	context.AfterFunc(ctx, func() { _ = b.Close() })
	return b
}

type closeOnceBody struct {
	io.Reader

	close func() error
}

func (b closeOnceBody) Close() error { return b.close() }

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
