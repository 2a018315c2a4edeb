package cluster

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"google.golang.org/grpc"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// A handler that reads etcd's database after etcd has closed it crashes the daemon.
func TestEtcdStopsAfterItsHandlers(t *testing.T) {
	t.Parallel()
	entered, release := make(chan struct{}), make(chan struct{})
	enter := sync.OnceFunc(func() { close(entered) })
	hold := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if info.FullMethod == etcdserverpb.Watch_Watch_FullMethodName {
			enter()
			<-release
		}
		return handler(srv, ss)
	}
	s := newTestCluster(t).server()
	s.member.opts.Interceptors = []grpc.ServerOption{grpc.ChainStreamInterceptor(hold)}
	if _, err := s.member.Init(t.Context(), &argonv1.InitRequest{ServerName: "s1", ClusterName: "test"}); err != nil {
		t.Fatal(err)
	}
	if _, err := etcdserverpb.NewWatchClient(s.member.Client().ActiveConnection()).Watch(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-entered
	var server *etcdserver.EtcdServer
	s.member.catalogEtcd.Inspect(func(e *etcd.Server) { server = e.Embedded.Server })
	go server.HardStop() // A member that was removed stops in the same way.
	select {
	case <-server.StopNotify():
		t.Error("etcd closed its database while a handler was running")
	case <-time.After(time.Second):
	}
	close(release)
	<-server.StopNotify()
}

// The same holds for the in-process client. The server's side of a watch reads the previous value of each key, even
// after the watch was canceled.
func TestEtcdStopsAfterItsLocalClient(t *testing.T) {
	t.Parallel()
	s, ctx := newTestCluster(t).first(), t.Context()
	var e *etcd.Server
	s.member.catalogEtcd.Inspect(func(running *etcd.Server) { e = running })
	var puts []clientv3.Op
	for i := range 1000 {
		puts = append(puts, clientv3.OpPut(fmt.Sprint("/elsewhere/", i), ""))
	}
	first, err := e.Client.Txn(ctx).Then(puts...).Commit()
	mustSucceed(t, err)
	for range 15 {
		_, err := e.Client.Txn(ctx).Then(puts...).Commit()
		mustSucceed(t, err)
	}
	watch := func() clientv3.WatchChan {
		return e.Client.Watch(ctx, "/elsewhere/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(first.Header.Revision))
	}
	a, b, c := watch(), watch(), watch()
	select { // etcd sends each watch one batch of events, so it is now preparing the second batch.
	case <-a:
	case <-b:
	case <-c:
	}
	e.Embedded.Server.HardStop()
	if _, err := e.Client.Get(ctx, "/elsewhere/0", clientv3.WithSerializable()); !errors.Is(err, rpctypes.ErrStopped) {
		t.Errorf("read of a stopped etcd: got %v, want %v", err, rpctypes.ErrStopped)
	}
}
