package cluster

import (
	"errors"
	"net"
	"strconv"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpctls "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestEtcdPortsLimitConfinedServers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	voter := w.first()
	voter.keys() // starts the programs' etcd
	confined := w.joinConfined(voter)
	p, err := confined.member.running()
	if err != nil {
		t.Fatal(err)
	}
	id := voter.member.about()
	for _, port := range []int{id.Ports.Etcd, KeysPort} {
		served := 0
		for range maxEtcdConnections + 1 {
			conn, err := grpc.NewClient(net.JoinHostPort(id.Address, strconv.Itoa(port)), grpc.WithTransportCredentials(grpctls.NewTLS(p.creds.unconfinedClient())))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = conn.Close() })
			if status.Code(conn.Invoke(t.Context(), "/no/method", &etcdserverpb.StatusRequest{}, &etcdserverpb.StatusResponse{})) == codes.Unimplemented {
				served++
			}
		}
		if served == 0 || served > maxEtcdConnections {
			t.Errorf("port %d served %d connections, want 1 to %d", port, served, maxEtcdConnections)
		}
	}
	confined.works()
}

func TestDemotedServerLosesProgramsEtcd(t *testing.T) {
	t.Parallel()
	w, ctx := newWorld(t), t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	voter := w.first()
	demoted := w.join()
	must(voter.member.Store().Programs.Create(ctx, &argonv1.Program{Meta: &argonv1.Meta{Id: "p", Name: "p"}}))
	const key = "data/p/keys/k"
	program, raw := voter.programClient("p"), demoted.keys()
	watch, err := etcdserverpb.NewWatchClient(raw.ActiveConnection()).Watch(ctx)
	must(err)
	must(watch.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: &etcdserverpb.WatchCreateRequest{Key: []byte(key)}}}))
	must(errorOf(watch.Recv()))

	must(errorOf(voter.member.Store().Servers.Update(ctx, demoted.member.ID(), func(s *argonv1.Server) error { s.NeverVotes = true; return nil })))
	must(voter.view.Sync(ctx))
	must(errorOf(program.Put(ctx, "k", "secret")))
	for name, err := range map[string]error{"get": errorOf(raw.Get(ctx, key)), "open watch": errorOf(watch.Recv())} {
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s with the old certificate: got %v, want PermissionDenied", name, err)
		}
	}
	if _, err := raw.MemberList(ctx); !errors.Is(err, errConfined) {
		t.Errorf("list members: got %v, want errConfined, which makes a former member delete its data", err)
	}
}
