package cluster

import (
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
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
