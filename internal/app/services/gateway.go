package services

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	etcdgw "go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"go.etcd.io/etcd/api/v3/version"
	electiongw "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb/gw"
	lockgw "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb/gw"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
)

// gateway serves etcd's JSON API under /v3/, for clients without gRPC such as Patroni. It forwards
// requests to the instance's own socket.
type gateway struct {
	address net.Addr
	mu      sync.Mutex
	conn    *grpc.ClientConn
	handler http.Handler
}

// open returns the handler, creating it on first use.
func (g *gateway) open() (http.Handler, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.handler != nil {
		return g.handler, nil
	}
	conn, err := grpc.NewClient("passthrough:///argon",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, g.address.Network(), g.address.String())
		}))
	if err != nil {
		return nil, fmt.Errorf("connect to the instance's services socket: %w", err)
	}
	// These options match etcd's own gateway.
	mux := runtime.NewServeMux(runtime.WithMarshalerOption(runtime.MIMEWildcard,
		&runtime.HTTPBodyMarshaler{Marshaler: boundedJSON{&runtime.JSONPb{
			MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
			UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
		}}}))
	for _, register := range []func(context.Context, *runtime.ServeMux, *grpc.ClientConn) error{
		etcdgw.RegisterKVHandler, etcdgw.RegisterWatchHandler, etcdgw.RegisterLeaseHandler,
		etcdgw.RegisterClusterHandler, etcdgw.RegisterMaintenanceHandler,
		lockgw.RegisterLockHandler, electiongw.RegisterElectionHandler,
	} {
		if err := register(context.Background(), mux, conn); err != nil {
			return nil, fmt.Errorf("register etcd JSON gateway: %w", err)
		}
	}
	g.conn, g.handler = conn, mux
	return mux, nil
}

func (g *gateway) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.conn != nil {
		_ = g.conn.Close()
	}
}

func (s *service) serveGateway(w http.ResponseWriter, r *http.Request) {
	h, err := s.gateway.open()
	if err != nil {
		fail(w, err)
		return
	}
	h.ServeHTTP(w, r)
}

// serveVersion serves /version, which some clients use to choose an etcd API.
func serveVersion(w http.ResponseWriter) {
	reply(w, http.StatusOK, version.Versions{
		Server: version.Version, Cluster: version.APIVersion + ".0", Storage: version.APIVersion + ".0",
	})
}
