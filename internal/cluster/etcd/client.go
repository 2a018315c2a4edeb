package etcd

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// refusalObserver watches etcd responses for errors that say that this server was removed or is
// confined. It records that status in the server's pki.Credentials.
type refusalObserver struct{ creds *pki.Credentials }

// A server without the vote role is confined (docs/decisions/0053 and 0066). No voter's etcd
// accepts its certificate on the peer port, and it reaches the catalog only through the RPCs in
// package confined.

// ErrConfined rejects a confined server's direct request to the catalog's etcd. It also signals to
// a server that has just lost the vote role that it must use the RPCs in package confined.
var ErrConfined = status.Error(codes.PermissionDenied, "a server without the vote role has no direct access to the catalog's etcd")

// observeStream is a grpc.StreamClientInterceptor that detects ErrConfined.
func (o refusalObserver) observeStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return observedStream{stream, o.creds}, nil
}

type observedStream struct {
	grpc.ClientStream
	creds *pki.Credentials
}

// RecvMsg implements grpc.ClientStream.
func (s observedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if errors.Is(err, ErrConfined) {
		s.creds.Demoted.Store(true)
	}
	return err
}

// keepAliveTime is the idle time before a keepalive ping. It is the minimum that gRPC allows.
const keepAliveTime = 10 * time.Second

const pingTimeout = 3 * time.Second

// handshakeTimeout is only a backstop, because silenceWatch ends the handshake with a hung server. A busy server has
// to work through every handshake that its clients abandon, and would never catch up with impatient ones.
const handshakeTimeout = 30 * time.Second

// NewClient creates an etcd client that fails over between the endpoints. scale may be nil. If paths is not nil, the
// client also fails over between the two addresses of each endpoint.
func NewClient(creds *pki.Credentials, endpoints []string, scale Scale, paths *multipath.Monitor) (*clientv3.Client, error) {
	config := creds.UnconfinedClientTLS() // A confined server must not pose as etcd.
	silence := &silenceWatch{config: config, scale: scale, paths: paths, delay: probeDelay, timeout: probeTimeout}
	cli, err := clientv3.New(clientv3.Config{
		Endpoints:            endpoints,
		TLS:                  config,
		DialTimeout:          pingTimeout,
		DialKeepAliveTime:    keepAliveTime,
		DialKeepAliveTimeout: pingTimeout,
		Logger:               zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithConnectParams(grpc.ConnectParams{
				// Reconnect quickly to a server that comes back.
				Backoff: grpcbackoff.Config{
					BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second,
				},
				MinConnectTimeout: handshakeTimeout,
			}),
			grpc.WithChainUnaryInterceptor(refusalObserver{creds}.observeUnary, withLeader, silence.heard.prefer),
			grpc.WithContextDialer(silence.dial),
			grpc.WithDisableServiceConfig(), grpc.WithDefaultServiceConfig(serviceConfig),
			grpc.WithChainStreamInterceptor(refusalObserver{creds}.observeStream),
			grpc.WithStaticStreamWindowSize(etcdWindow), grpc.WithStaticConnWindowSize(etcdWindow),
			grpc.WithIdleTimeout(0),
		},
	})
	if err != nil {
		return nil, fmt.Errorf("create etcd client: %w", err)
	}
	// Connect now so that the client is never idle. In etcd 3.7, the first request on an idle
	// client reads the endpoints without a lock, and can undo a concurrent SetEndpoints call.
	cli.ActiveConnection().Connect()
	return cli, nil
}

// ErrRemovedServer rejects a request from a server that was removed from the cluster.
var ErrRemovedServer = status.Error(codes.PermissionDenied, identity.ErrRemoved.Error())

// observeUnary is a grpc.UnaryClientInterceptor that detects ErrRemovedServer and ErrConfined in
// any of this server's requests.
func (o refusalObserver) observeUnary(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, req, reply, cc, opts...)
	if errors.Is(err, ErrRemovedServer) {
		o.creds.Removed.Notify()
	}
	if errors.Is(err, ErrConfined) {
		o.creds.Demoted.Store(true)
	}
	return err
}
