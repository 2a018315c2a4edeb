package cluster

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpctls "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/access"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
)

// dialEtcd connects to a voter's etcd with this server's certificate. The server's own etcd client
// closes a connection if a ping or a liveness probe is answered late. This connection is never
// closed for that reason.
func (s *testServer) dialEtcd(voter *testServer, port int) *grpc.ClientConn {
	t := s.w.t
	t.Helper()
	creds := grpctls.NewTLS(s.member.creds.UnconfinedClientTLS())
	conn, err := grpc.NewClient(net.JoinHostPort(voter.options.Address, strconv.Itoa(port)), grpc.WithTransportCredentials(creds))
	mustSucceed(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestEtcdPortsLimitConfinedServers(t *testing.T) {
	t.Parallel()
	// The sizes are chosen so that two padded requests stay well below half of maxBytes, and three
	// are well above it.
	const padding, maxBytes = 60 << 10, 300 << 10
	w := newTestCluster(t)
	voter := w.server()
	voter.member.confinement.PortLimits.Bytes = maxBytes
	voter.create()
	voter.appEtcd() // This starts the app etcd.
	confined := w.joinConfined(voter)
	served := func(ctx context.Context, conn *grpc.ClientConn) bool {
		return status.Code(conn.Invoke(ctx, "/no/method", &etcdserverpb.StatusRequest{}, &etcdserverpb.StatusResponse{})) == codes.Unimplemented
	}
	ports := []int{voter.options.Ports.Etcd, etcd.AppPort}
	tooComplex := &etcdserverpb.TxnRequest{Compare: slices.Repeat([]*etcdserverpb.Compare{{}}, int(protolimit.Default)+1)}
	for _, port := range ports {
		conn := confined.dialEtcd(voter, port)
		if _, err := etcdserverpb.NewKVClient(conn).Txn(t.Context(), tooComplex); !strings.Contains(status.Convert(err).Message(), "too complex") {
			t.Errorf("port %d decoded a request with too many elements: %v", port, err)
		}
		_ = conn.Close()
	}
	for _, port := range ports {
		var conns []*grpc.ClientConn
		for range access.MaxEtcdConnections + 1 {
			if conn := confined.dialEtcd(voter, port); served(t.Context(), conn) {
				conns = append(conns, conn)
			} else {
				_ = conn.Close()
			}
		}
		if len(conns) == 0 || len(conns) > access.MaxEtcdConnections {
			t.Errorf("port %d served %d connections, want 1 to %d", port, len(conns), access.MaxEtcdConnections)
		}
		confined.checkWritable()
		for _, conn := range conns {
			_ = conn.Close()
		}
	}

	confined.down() // Stop the server, because its own requests would count towards the limit too.
	for _, port := range ports {
		conn := confined.dialEtcd(voter, port)
		padded := metadata.AppendToOutgoingContext(t.Context(), "padding", strings.Repeat("0", padding))
		w.until("the closed connections no longer count", func() error {
			if !served(t.Context(), conn) {
				return errNotYet
			}
			return nil
		})
		// Open unary requests without sending their messages, so that their headers keep counting
		// towards the byte limit. The voter admits the requests of one connection in order.
		for held := range 3 {
			if got, want := served(padded, conn), held < 2; got != want {
				t.Errorf("port %d, %d padded requests held: served another = %v, want %v", port, held, got, want)
			}
			mustSucceed(t, errorOf(conn.NewStream(padded, &grpc.StreamDesc{ClientStreams: true}, etcdserverpb.KV_Range_FullMethodName)))
		}
		if !served(t.Context(), conn) {
			t.Errorf("port %d refused a small request below the limit", port)
		}
		_, err := etcdserverpb.NewKVClient(conn).Range(t.Context(), &etcdserverpb.RangeRequest{Key: make([]byte, maxBytes)})
		if status.Code(err) != codes.Unavailable {
			t.Errorf("port %d, request over the byte limit: got %v, want a closed connection", port, err)
		}
	}
}

func TestDemotedServerLosesAppsEtcd(t *testing.T) {
	t.Parallel()
	w, ctx := newTestCluster(t), t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	voter := w.first()
	demoted := w.join()
	must(voter.member.Store().Apps.Create(ctx, &catalogv1.App{Meta: &argonv1.Meta{Id: "p", Name: "p"}}))
	const key = "data/p/keys/k"
	app, raw := voter.appClient("p"), demoted.appEtcd()
	watch, err := etcdserverpb.NewWatchClient(raw.ActiveConnection()).Watch(ctx)
	must(err)
	must(watch.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: &etcdserverpb.WatchCreateRequest{Key: []byte(key)}}}))
	must(errorOf(watch.Recv()))

	must(errorOf(voter.member.Store().Servers.Update(ctx, demoted.member.ID(), func(s *argonv1.Server) error { record.SetRole(s, record.RoleVote, false); return nil })))
	must(voter.view.Sync(ctx))
	must(errorOf(app.Put(ctx, "k", "secret")))
	for name, err := range map[string]error{"get": errorOf(raw.Get(ctx, key)), "open watch": errorOf(watch.Recv())} {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s with the old certificate: got %v, want PermissionDenied", name, err)
		}
	}
	if _, err := raw.MemberList(ctx); !errors.Is(err, etcd.ErrConfined) {
		t.Errorf("list members: got %v, want errConfined, which makes a former member delete its data", err)
	}
}
