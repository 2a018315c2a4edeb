package appetcd

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
	"go.uber.org/zap"

	"github.com/argon-cluster/argon/internal/catalog/etcdwatch"
)

// Services holds the etcd gRPC services of a Space.
type Services struct {
	KV    etcdserverpb.KVServer
	Lease etcdserverpb.LeaseServer
	Watch etcdserverpb.WatchServer
}

// Services returns the etcd gRPC services through which clients in other processes access this
// partition of an app's keys.
func (s *Space) Services() Services { return s.services(false) }

func (s *Space) services(inProcess bool) Services {
	return Services{
		KV:    &kvServer{Space: s, upstream: limitedKV{clientv3.RetryKVClient(s.etcd), s.budget}},
		Lease: &leaseServer{Space: s, upstream: clientv3.RetryLeaseClient(s.etcd)},
		Watch: &watchServer{Space: s, upstream: etcdserverpb.NewWatchClient(s.etcd.ActiveConnection()), inProcess: inProcess},
	}
}

// leaseTimeout is the timeout for a lease's first keep-alive.
const leaseTimeout = time.Second

// Client returns an in-process etcd client for this partition of an app's keys. The client stops
// when ctx is done or when the client is closed.
func (s *Space) Client(ctx context.Context) *clientv3.Client {
	all := s.services(true)
	c := clientv3.NewCtxClient(ctx, clientv3.WithZapLogger(zap.NewNop()))
	c.KV = clientv3.NewKVFromKVClient(adapter.KvServerToKvClient(all.KV), c)
	c.Lease = clientv3.NewLeaseFromLeaseClient(adapter.LeaseServerToLeaseClient(all.Lease), c, leaseTimeout)
	c.Watcher = boundedWatcher{etcdwatch.New(adapter.WatchServerToWatchClient(all.Watch), c), &s.budget.backlog}
	return c
}
