package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/argon-cluster/argon/internal/host/fairshare"
	"github.com/argon-cluster/argon/internal/host/h2conn"
	"github.com/argon-cluster/argon/internal/host/splice"
)

// ChallengePath is the prefix of the paths of HTTP-01 challenges.
const ChallengePath = "/.well-known/acme-challenge/"

// statusClientLeft is logged if the client left before the response, as nginx does.
const statusClientLeft = 499

// maxBufferTime limits how long a part of a response waits for the rest.
const maxBufferTime = 100 * time.Millisecond

// maxPathBytes limits the time that matching and escaping a path take. It is nginx's limit on a request line.
const maxPathBytes = 8 << 10

var (
	errCutOff       = errors.New("the response was cut off")
	errManyTrailers = errors.New("the response has too many trailers")
)

// validToken matches the base64url alphabet (RFC 8555, section 8.3).
var validToken = regexp.MustCompile(`^[A-Za-z0-9_-]{1,256}$`)

func keyAuthorization(token, thumbprint string) string { return token + "." + thumbprint }

// ServeChallenge answers an HTTP-01 challenge for an ACME account. It answers for any token, so servers need not share
// pending orders. A response is of use only to the owner of the account key.
func ServeChallenge(w http.ResponseWriter, r *http.Request, thumbprint string) {
	token, ok := strings.CutPrefix(r.URL.Path, ChallengePath)
	if !ok || !validToken.MatchString(token) || thumbprint == "" {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = io.WriteString(w, keyAuthorization(token, thumbprint)) // The client may have disconnected.
}

// servePlain serves port 80.
func (p *Proxy) servePlain(w http.ResponseWriter, r *http.Request) {
	t, host := p.table.Load(), hostOf(r)
	switch {
	case strings.HasPrefix(r.URL.Path, ChallengePath):
		ServeChallenge(w, r, t.Thumbprint)
	case t.site(host) == nil:
		http.NotFound(w, r)
	default:
		http.Redirect(w, r, "https://"+host+r.URL.RequestURI(), http.StatusPermanentRedirect)
	}
}

func hostOf(r *http.Request) string { return (&url.URL{Host: r.Host}).Hostname() }

// exchange is the state of one request on port 443.
type exchange struct {
	route  *route
	client netip.Addr
	conn   net.Conn
	cancel context.CancelFunc
	// done is closed when the request has ended.
	done <-chan struct{}
	// dials counts the dials of the current attempt.
	dials atomic.Int32
	// stream is the body of a gRPC request, and nil for other requests.
	stream io.ReadCloser
	// unwatch ends the wait for the removal of the backend that has responded. It may be nil.
	unwatch func() bool
	// response is nil until a backend has responded.
	response *http.Response
	// upgraded is the backend's connection after a 101 response, which ReverseProxy does not close if it refuses that response.
	upgraded io.Closer

	// forwarding stays set if ReverseProxy panics to abort the response.
	forwarding bool
	status     int
	bytes      uint64
	err        error
}

type exchangeKey struct{}

func exchangeOf(ctx context.Context) *exchange { return ctx.Value(exchangeKey{}).(*exchange) }

// abort ends the request, whatever it is waiting for, together with its connection.
func (x *exchange) abort() {
	x.cancel()
	_ = x.conn.Close()
}

// watch aborts the request unless the timer is stopped within stallTimeout.
func (x *exchange) watch() *time.Timer { return time.AfterFunc(stallTimeout, x.abort) }

// checkTrailers limits the trailers that the backend has announced or sent so far.
func (x *exchange) checkTrailers() error {
	if x.response != nil && len(x.response.Trailer) > h2conn.MaxTrailers {
		return errManyTrailers
	}
	return nil
}

// serveSecure serves port 443.
func (p *Proxy) serveSecure(w http.ResponseWriter, r *http.Request) {
	if r.ProtoMajor == 1 && r.ContentLength != 0 {
		// The server then discards the rest of the body. The call fails only on a closed connection.
		defer func() { _ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(headerTimeout)) }()
	}
	t, conn := p.table.Load(), r.Context().Value(connKey{}).(clientConn)
	x := &exchange{conn: conn.Conn, client: t.clientAddress(conn.client)}
	ctx, cancel := context.WithCancel(context.WithValue(r.Context(), exchangeKey{}, x))
	defer cancel()
	x.cancel, x.done = cancel, ctx.Done()
	defer h2conn.AfterResponse(r, p.requests.Admit(fairshare.ClientOf(x.client), x.abort))
	if len(r.URL.Path) > maxPathBytes {
		w.WriteHeader(http.StatusRequestURITooLong)
		return
	}
	if len(r.Header) > maxHeaderFields || len(r.Trailer) > h2conn.MaxTrailers {
		w.WriteHeader(http.StatusRequestHeaderFieldsTooLarge)
		return
	}
	var ambiguous bool
	if s := t.site(hostOf(r)); s != nil {
		x.route, ambiguous = s.match(r.URL.Path)
	}
	switch {
	case ambiguous || r.Method == http.MethodConnect || !strings.HasPrefix(r.URL.Path, "/"): // An opaque URL has no path.
		w.WriteHeader(http.StatusBadRequest)
	case x.route == nil:
		w.WriteHeader(http.StatusNotFound)
	default:
		p.serveRoute(ctx, w, r, x)
	}
}

func (p *Proxy) serveRoute(ctx context.Context, w http.ResponseWriter, r *http.Request, x *exchange) {
	defer p.finish(x, r, time.Now())
	if allowed := x.route.AllowedSources; len(allowed) > 0 && !containsAddress(allowed, x.client) {
		x.status = http.StatusForbidden
		w.WriteHeader(x.status)
		return
	}
	forwarded, response := r.WithContext(ctx), watchedResponse{w, x}
	if isGRPC(r) {
		x.stream = r.Body // It may be idle for any time.
	} else if r.ContentLength != 0 {
		forwarded.Body = watchedBody{r.Body, x}
		_ = http.NewResponseController(w).EnableFullDuplex() // Otherwise an early response would discard a part of the body.
	}
	x.forwarding = true
	p.forwarder.ServeHTTP(response, forwarded)
	if x.err == nil && x.checkTrailers() != nil {
		panic(http.ErrAbortHandler) // The server would send the trailers when this handler returns.
	}
	x.forwarding = false
	if r.ProtoMajor == 2 && x.bytes > 0 {
		_ = response.FlushError() // The client may have left.
	}
}

func (p *Proxy) finish(x *exchange, r *http.Request, began time.Time) {
	if x.unwatch != nil {
		x.unwatch()
	}
	if x.upgraded != nil {
		_ = x.upgraded.Close() // It is usually closed already.
	}
	e := Entry{
		Time: began, Client: x.client.String(), Method: r.Method, Host: r.Host, Path: r.URL.EscapedPath(), UserAgent: r.UserAgent(),
		Status: x.status, Bytes: x.bytes, Duration: time.Since(began),
	}
	if x.forwarding {
		x.err = errCutOff
		if !r.ProtoAtLeast(1, 1) {
			splice.Reset(x.conn) // In HTTP/1.0, a clean close is the end of a complete response.
		}
	}
	if x.err != nil {
		e.Error = x.err.Error()
	}
	x.route.stats.record(e)
	p.accessLog.add(x.route.ID, e)
}

func (p *Proxy) newForwarder() *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Rewrite: rewrite, Transport: balancer{&p.table}, BufferPool: &bufferPool{}, FlushInterval: maxBufferTime,
		ErrorLog: p.quietLog(),
		ModifyResponse: func(res *http.Response) error {
			x := exchangeOf(res.Request.Context())
			if x.status, x.response = res.StatusCode, res; x.status == http.StatusSwitchingProtocols {
				x.upgraded = res.Body
			}
			return x.checkTrailers()
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			x := exchangeOf(r.Context())
			switch x.err = err; {
			case r.Context().Err() != nil:
				x.status = statusClientLeft
			case errors.Is(err, errNoBackend):
				x.status = http.StatusServiceUnavailable
			default:
				x.status = http.StatusBadGateway
			}
			if r.ProtoMajor == 1 {
				w.Header().Set("Connection", "close") // The body may be unread.
			}
			w.WriteHeader(x.status)
		},
	}
}

var notInPath = regexp.MustCompile(`[^A-Za-z0-9._~!$&'()*+,;=:@\[\]%/-]`)

// rewrite prepares a request for a backend. It keeps the host, the path and the query.
func rewrite(r *httputil.ProxyRequest) {
	r.Out.URL.Scheme, r.Out.URL.Host = "http", "backend"
	// HTTP/2 allows a space, which would end the target in the request line of HTTP/1.
	r.Out.URL.RawQuery = strings.ReplaceAll(r.In.URL.RawQuery, " ", "%20")
	// After any character that is not allowed in a path, package url would discard the client's escapes.
	r.Out.URL.RawPath = notInPath.ReplaceAllStringFunc(r.In.URL.RawPath, url.PathEscape)
	header := r.Out.Header
	for name := range header {
		if claimsOrigin(name) {
			delete(header, name)
		}
	}
	// A tunnel of HTTP/2 would carry further requests past the routes.
	if strings.Contains(strings.ToLower(header.Get("Upgrade")), "h2") {
		header.Del("Upgrade")
		header.Del("Connection")
	}
	client := exchangeOf(r.In.Context()).client.String()
	header["X-Forwarded-For"], header["X-Real-Ip"] = []string{client}, []string{client}
	header["X-Forwarded-Host"], header["X-Forwarded-Proto"] = []string{r.In.Host}, []string{"https"}
}

// claimsOrigin reports whether backends trust a header, in canonical form, to come from a proxy. CGI and PHP do not
// distinguish other punctuation from a hyphen, and CGI turns Proxy into HTTP_PROXY (CVE-2016-5385).
func claimsOrigin(name string) bool {
	if !slices.ContainsFunc([]string{"X", "Client", "True", "Forwarded"}, func(p string) bool { return strings.HasPrefix(name, p) }) {
		return name == "Proxy"
	}
	switch name = strings.Map(toHyphenOrLower, name); name {
	case "x-real-ip", "x-rewrite-url", "client-ip", "x-client-ip", "x-cluster-client-ip", "true-client-ip":
		return true
	}
	return strings.Contains(name, "forwarded") || strings.HasPrefix(name, "x-original-ur")
}

func toHyphenOrLower(r rune) rune {
	if unicode.IsLetter(r) || unicode.IsDigit(r) {
		return unicode.ToLower(r)
	}
	return '-'
}

// watchedBody aborts a request whose client stops sending the body.
type watchedBody struct {
	io.ReadCloser

	x *exchange
}

func (b watchedBody) Read(p []byte) (int, error) {
	defer b.x.watch().Stop()
	return b.ReadCloser.Read(p)
}

// watchedResponse counts the bytes of a response, and aborts it if the client stops accepting them.
type watchedResponse struct {
	http.ResponseWriter

	x *exchange
}

// WriteHeader keeps the server from guessing a content type, which could turn an uploaded file into a page.
//
// It drops informational responses, and the server sends its own 100 Continue. ReverseProxy would clear the header of such a
// response while the HTTP/2 server may still be encoding it, which ends the process.
func (w watchedResponse) WriteHeader(status int) {
	if status < http.StatusOK {
		return
	}
	if header := w.Header(); header["Content-Type"] == nil {
		header["Content-Type"] = nil
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w watchedResponse) Write(p []byte) (int, error) {
	defer w.x.watch().Stop()
	n, err := w.ResponseWriter.Write(p)
	w.x.bytes += uint64(n)
	return n, err
}

// FlushError and Unwrap serve http.ResponseController.
func (w watchedResponse) FlushError() error {
	defer w.x.watch().Stop()
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w watchedResponse) Unwrap() http.ResponseWriter { return w.ResponseWriter }

const bufferBytes = 32 << 10

// bufferPool implements httputil.BufferPool.
type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) Get() []byte {
	if b, ok := p.pool.Get().(*[bufferBytes]byte); ok {
		return b[:]
	}
	return make([]byte, bufferBytes)
}

func (p *bufferPool) Put(b []byte) { p.pool.Put((*[bufferBytes]byte)(b)) }
