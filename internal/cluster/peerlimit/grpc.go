package peerlimit

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/internal/host/h2conn"
)

const (
	// maxHeaderBytes limits the size of a request's headers. It replaces gRPC's default of 16 MiB.
	maxHeaderBytes = 64 << 10
	// messagePrefix is the length of the header that gRPC puts before each message.
	messagePrefix = 5
	// maxRunning is the maximum number of unary handlers that run concurrently for one calling
	// server. Further requests wait. The byte limit alone cannot bound the memory that handlers
	// use, because a response is counted only after it has been built.
	maxRunning = 64
	// priorityReserve is the number of requests that a server may have in progress beyond
	// Limits.Requests. Only priority methods (see GRPC.Priority) may use this reserve.
	priorityReserve = 64
)

// errRefused rejects a request that exceeds the caller's limits. It has the code Unavailable, so
// that clients retry, at another server if they know one.
var errRefused = status.Error(codes.Unavailable, ErrExceeded.Error())

// GRPC enforces per-server limits on the callers of a gRPC server. Its exported fields are
// required.
//
// A new request is refused if the calling server already has Limits.Requests requests in progress,
// or holds half of Limits.Bytes. A connection is closed if the requests that were already admitted
// grow beyond Limits.Bytes.
type GRPC struct {
	Limits
	// Peer returns the server ID of a connection's peer. It also returns a function that reports
	// whether the limits apply to that peer, because the answer can change while the connection is
	// open.
	Peer func(tls.ConnectionState) (peerID string, limited func() bool)
	// Priority reports whether calls to a method are still accepted from a server that has reached
	// its normal limits.
	Priority func(method string) bool
	// Pending limits unauthenticated connections. A connection counts as unauthenticated until its
	// TLS handshake is done, so the handshake must require a client certificate.
	Pending *Pending

	usage
	running sync.Map // server ID to a channel with one token for each running handler
}

// ServerOptions returns the gRPC server options that enforce the limits. The options include the
// server's TLS credentials. They must come before any options that add other interceptors.
func (g *GRPC) ServerOptions(config *tls.Config) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(countingCredentials{credentials.NewTLS(config), g}), grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.InTapHandle(g.admit), grpc.ChainUnaryInterceptor(g.unary), grpc.ChainStreamInterceptor(countStream),
		grpc.RPCDecompressor(refuseGzip{}), //nolint:staticcheck // Its replacement applies to the whole process.
	}
}

// refuseGzip replaces the decompressor that one of etcd's dependencies registers. The limits count bytes on the wire.
type refuseGzip struct{}

func (refuseGzip) Type() string { return "gzip" }

func (refuseGzip) Do(io.Reader) ([]byte, error) {
	return nil, errors.New("compression is not supported")
}

type countingCredentials struct {
	credentials.TransportCredentials
	port *GRPC
}

func (c countingCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	pending := c.port.Pending.Track(raw)
	secure, info, err := c.TransportCredentials.ServerHandshake(pending)
	if err != nil {
		_ = pending.Close()
		return nil, nil, err
	}
	pending.Authenticated()
	id, limited := c.port.Peer(info.(credentials.TLSInfo).State)
	counted := limited()
	if counted && !c.port.connections.Acquire(id, 1, c.port.Connections) {
		return nil, nil, ErrExceeded // gRPC closes the connection
	}
	return &conn{
		Conn: secure, raw: raw, port: c.port, peerID: id, limited: limited, counted: counted,
		in: h2conn.NewClientScanner(), held: map[uint32]int{},
	}, info, nil
}

// request is an in-progress request from a server that is subject to the limits.
type request struct {
	conn   *conn
	stream uint32
}

type requestKey struct{}

// admit accepts or refuses a new request. It runs on the goroutine that reads the connection,
// directly after the request's headers have been read.
func (g *GRPC) admit(ctx context.Context, info *tap.Info) (context.Context, error) {
	p, _ := peer.FromContext(ctx)
	c := p.LocalAddr.(connAddr).conn
	if !c.limited() {
		return ctx, nil
	}
	maxRequests, maxBytes := g.Requests, g.Bytes/2
	if g.Priority(info.FullMethodName) {
		maxRequests, maxBytes = g.Requests+priorityReserve, g.Bytes
	}
	r := request{c, c.in.Stream()}
	if !c.open(r.stream, len(info.FullMethodName)+headerBytes(info.Header), maxRequests, maxBytes) {
		return ctx, errRefused
	}
	return context.WithValue(ctx, requestKey{}, r), nil
}

func (g *GRPC) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	r, limited := ctx.Value(requestKey{}).(request)
	if !limited {
		return handler(ctx, req)
	}
	if message, ok := req.(proto.Message); ok && !r.conn.hold(r.stream, decodedBytes(message.ProtoReflect())) {
		return nil, errRefused
	}
	if !g.Priority(info.FullMethod) {
		tokens, _ := g.running.LoadOrStore(r.conn.peerID, make(chan struct{}, maxRunning))
		running := tokens.(chan struct{})
		select {
		case running <- struct{}{}:
			defer func() { <-running }()
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	res, err := handler(ctx, req)
	if err == nil && !r.conn.hold(r.stream, wireSize(res)) {
		return nil, errRefused
	}
	return res, err
}

func countStream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if r, limited := ss.Context().Value(requestKey{}).(request); limited {
		ss = countedStream{ss, r}
	}
	return handler(srv, ss)
}

// countedStream updates the number of buffered bytes that count against the caller's limit for one
// stream. It subtracts an incoming message when the handler receives that message. It adds an
// outgoing message when the handler sends that message.
type countedStream struct {
	grpc.ServerStream
	request
}

func (s countedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil {
		s.conn.release(s.stream, wireSize(m))
	}
	return err
}

func (s countedStream) SendMsg(m any) error {
	if !s.conn.hold(s.stream, wireSize(m)) {
		return errRefused
	}
	return s.ServerStream.SendMsg(m)
}

// decodedBytes estimates the memory that a decoded message needs beyond its size on the wire, where an empty message takes two bytes.
func decodedBytes(m protoreflect.Message) int {
	const fieldBytes = 24 // A slice is the largest field of a generated struct.
	n := fieldBytes * (2 + m.Descriptor().Fields().Len())
	for f, v := range m.Range {
		switch {
		case f.IsMap():
			n += 4 * fieldBytes * v.Map().Len()
		case f.IsList():
			n += fieldBytes * v.List().Len()
			for i := 0; f.Message() != nil && i < v.List().Len(); i++ {
				n += decodedBytes(v.List().Get(i).Message())
			}
		case f.Message() != nil:
			n += decodedBytes(v.Message())
		}
	}
	return n
}

func wireSize(m any) int {
	message, _ := m.(proto.Message)
	return messagePrefix + proto.Size(message)
}
