package services

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/h2conn"
)

// The daemon serves the services socket, so a container's memory limit does not cover the memory
// that its requests use. These limits bound that memory in the daemon instead, together with the
// limits in internal/cluster/appetcd (docs/decisions/0069).
const (
	// MaxConnections is the maximum number of open connections per container.
	MaxConnections = 256
	// MaxRequests limits one container's requests in progress, including held locks and watch
	// streams.
	MaxRequests = 512
	// MaxClaims limits the tasks that one container has claimed.
	MaxClaims = 1024
	// MaxMessageBytes limits one request to etcd's API, in gRPC or JSON.
	MaxMessageBytes = 2 << 20
	// MaxInputBytes limits the bodies of all requests in progress.
	MaxInputBytes = 16 << 20

	// maxHeaderBytes limits a request's header as it is received, and maxParsedHeaderBytes once it is parsed.
	maxHeaderBytes, maxParsedHeaderBytes = 16 << 10, 64 << 10
	// receiveWindow is the data that HTTP/2 buffers for each connection.
	receiveWindow = 128 << 10
	// maxRejections limits the 429 responses that are being written at once. A further request ends
	// its connection.
	maxRejections = 64
	// grpcFrameHeader is the size in bytes of the header that precedes each gRPC message.
	grpcFrameHeader = 5
	// refusalTimeout bounds the response to a connection beyond the limit.
	refusalTimeout = 100 * time.Millisecond
)

var (
	errTooManyRequests = httpError{
		http.StatusTooManyRequests, fmt.Sprintf("too many requests in progress (limit: %d per container)", MaxRequests),
	}
	errTooManyClaims = httpError{http.StatusTooManyRequests, fmt.Sprintf("too many claimed tasks (limit: %d per container)", MaxClaims)}
	errTooMuchInput  = httpError{
		http.StatusTooManyRequests,
		fmt.Sprintf("too much request data in progress (limit: %d MiB per container)", MaxInputBytes>>20),
	}
	errCompressed    = httpError{http.StatusUnsupportedMediaType, "compressed gRPC messages are not supported"}
	errTooManyFields = httpError{http.StatusRequestHeaderFieldsTooLarge, "too many header fields or query parameters"}
)

// limitListener rejects connections beyond MaxConnections.
type limitListener struct {
	net.Listener
	open appetcd.Gauge
}

func (l *limitListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.open.TryAdd(1, MaxConnections) {
			return &countedConn{Conn: conn, release: sync.OnceFunc(func() { l.open.Add(-1) })}, nil
		}
		_ = conn.SetWriteDeadline(time.Now().Add(refusalTimeout))
		_, _ = fmt.Fprintf(conn, "HTTP/1.1 429 Too Many Requests\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n"+
			`{"error":"too many connections (limit: %d per container)"}`+"\n", MaxConnections)
		_ = conn.Close()
		_ = backoff.Sleep(context.Background(), time.Millisecond) // The delay limits the CPU time that a client can consume.
	}
}

type countedConn struct {
	net.Conn
	release func()
}

func (c *countedConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// limiter applies the limits on requests for one container.
type limiter struct {
	next                        http.Handler
	requests, rejections, input appetcd.Gauge
}

func isGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
}

func (l *limiter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !l.requests.TryAdd(1, MaxRequests) {
		l.reject(w, r, errTooManyRequests)
		return
	}
	defer h2conn.AfterResponse(r, func() { l.requests.Add(-1) })
	body := &meteredBody{ReadCloser: r.Body, input: &l.input}
	defer body.finish()
	r = r.WithContext(context.WithValue(r.Context(), bodyKey{}, body))
	switch encoding := r.Header.Get("Grpc-Encoding"); {
	case encoding != "" && encoding != "identity": // MaxInputBytes counts bytes as received, so compression would bypass it
		l.reject(w, r, errCompressed)
	case peerlimit.RequestBytes(r) > maxParsedHeaderBytes:
		l.reject(w, r, errTooManyFields)
	case isGRPC(r): // the server limits each message
		r.Body = body
		l.next.ServeHTTP(w, r)
	case r.ContentLength > MaxMessageBytes:
		l.reject(w, r, toHTTPError(&http.MaxBytesError{Limit: MaxMessageBytes}))
	default:
		// Given w, the reader would set a response header at the limit. The JSON gateway reads the body of a stream in a second
		// goroutine, and concurrent writes to the header's map abort the process.
		r.Body = http.MaxBytesReader(nil, body, MaxMessageBytes)
		l.next.ServeHTTP(w, r)
	}
}

// reject sends an error response in the client's protocol. Writing blocks if the client does not
// read, so the number of concurrent rejections is also limited.
func (l *limiter) reject(w http.ResponseWriter, r *http.Request, p httpError) {
	if !l.rejections.TryAdd(1, maxRejections) {
		h2conn.Disconnect(r)
	}
	defer h2conn.AfterResponse(r, func() { l.rejections.Add(-1) })
	if isGRPC(r) {
		code := codes.ResourceExhausted
		if p.status != http.StatusTooManyRequests {
			code = codes.Unimplemented
		}
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Status", strconv.Itoa(int(code)))
		w.Header().Set("Grpc-Message", p.text)
		return // the gRPC response consists of trailers only
	}
	fail(w, p)
	_ = http.NewResponseController(w).Flush() // the client may be gone
}

// bodyKey is the context key of a request's meteredBody.
type bodyKey struct{}

// meteredBody is a request body whose bytes count toward the container's MaxInputBytes. The bytes
// count from the time they are read until the request ends. This also bounds the memory of gRPC,
// which reads ahead without flow control when it runs under net/http.
type meteredBody struct {
	io.ReadCloser
	input *appetcd.Gauge
	// handling counts the request's gRPC handler. It runs in its own goroutine, which grpc.Server.ServeHTTP does not wait for
	// if the client cancels the request. No handler starts once finished is set.
	handling sync.WaitGroup

	mu       sync.Mutex
	charged  int64
	finished bool
}

func (b *meteredBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.finished {
		return 0, http.ErrBodyReadAfterClose
	}
	if !b.input.TryAdd(int64(n), MaxInputBytes) {
		return 0, errTooMuchInput
	}
	b.charged += int64(n)
	return n, err
}

// release stops counting up to n bytes toward MaxInputBytes.
func (b *meteredBody) release(n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n = min(n, b.charged)
	b.charged -= n
	b.input.Add(-n)
}

// finish waits until the request's gRPC handler has returned, and then stops counting the body.
func (b *meteredBody) finish() {
	b.mu.Lock()
	b.finished = true
	b.mu.Unlock()
	b.handling.Wait()
	b.release(MaxInputBytes)
}

// startHandler reports whether a handler may still start. If so, it must call b.handling.Done.
func (b *meteredBody) startHandler() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.finished {
		b.handling.Add(1)
	}
	return !b.finished
}

// whileCounted runs a gRPC handler, and keeps its request counted until the handler returns.
func whileCounted(ctx context.Context, handle func(*meteredBody) error) error {
	body, ok := ctx.Value(bodyKey{}).(*meteredBody)
	if !ok {
		return status.Error(codes.Internal, "internal error: the request's size is not being metered")
	}
	if !body.startHandler() {
		return status.Error(codes.Canceled, "the request has ended")
	}
	defer body.handling.Done()
	return handle(body)
}

// meterCall is the gRPC interceptor for unary calls.
func meterCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (res any, err error) {
	err = whileCounted(ctx, func(*meteredBody) (err error) {
		res, err = handler(ctx, req)
		return err
	})
	return res, err
}

// meterStream is the gRPC interceptor for streams. Once a message of a client stream has been received, the
// interceptor stops counting it toward MaxInputBytes. Otherwise a long-lived stream would reach that limit.
func meterStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	return whileCounted(stream.Context(), func(body *meteredBody) error {
		if info.IsClientStream {
			stream = releasingStream{stream, body}
		}
		return handler(srv, stream)
	})
}

type releasingStream struct {
	grpc.ServerStream
	body *meteredBody
}

func (s releasingStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if message, ok := m.(proto.Message); ok && err == nil {
		s.body.release(int64(proto.Size(message) + grpcFrameHeader))
	}
	return err
}

// backlogWriter is a response writer that tracks output that the client has not read yet. While a
// write is blocked, its bytes count as unread output.
type backlogWriter struct {
	http.ResponseWriter
	backlog *appetcd.Gauge
}

func (w backlogWriter) Write(p []byte) (int, error) {
	w.backlog.Add(int64(len(p)))
	defer w.backlog.Add(-int64(len(p)))
	return w.ResponseWriter.Write(p)
}

// Flush implements http.Flusher, which gRPC requires.
func (w backlogWriter) Flush() { _ = w.FlushError() }

// FlushError is like Flush but returns the error. http.ResponseController calls it instead of
// Flush.
func (w backlogWriter) FlushError() error {
	return http.NewResponseController(w.ResponseWriter).Flush()
}
