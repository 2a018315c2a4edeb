package etcd

import (
	"context"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
	"google.golang.org/grpc"

	"github.com/argon-cluster/argon/internal/catalog/etcdwatch"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// localClient is a client of a member that runs in this process. It has only KV and Watcher.
//
// etcd panics if it is read after it has closed its database, which it may do at any time. Unlike etcd's own v3client,
// this client can be stopped first.
type localClient struct {
	*clientv3.Client
	stopping <-chan struct{}
	// reading is read-locked during each call that reads the database, and is locked forever by stop.
	reading sync.RWMutex
}

// newLocalClient returns a client whose reads and transactions pass through the given interceptors, which they share
// with the requests that arrive over the network.
func newLocalClient(ctx context.Context, s *etcdserver.EtcdServer, chain []grpc.UnaryServerInterceptor) *localClient {
	c := &localClient{Client: clientv3.NewCtxClient(context.WithoutCancel(ctx)), stopping: s.StoppingNotify()}
	kv := v3rpc.NewQuotaKVServer(s)
	for _, interceptor := range slices.Backward(chain) {
		kv = interceptedKV{kv, interceptor}
	}
	c.KV = clientv3.NewKVFromKVClient(adapter.KvServerToKvClient(interceptedKV{kv, c.unary}), c.Client)
	watches := adapter.WatchServerToWatchClient(localWatches{v3rpc.NewWatchServer(s), c})
	c.Watcher = etcdwatch.New(watches, c.Client)
	return c
}

// stop ends all reads, transactions and watches, and waits for them. Later calls fail.
func (c *localClient) stop() {
	_ = c.Close() // Without a connection, Close only reports that the client is canceled.
	c.reading.Lock()
}

// beginRead read-locks c.reading and returns true, unless etcd is stopping.
func (c *localClient) beginRead() bool { return !chans.IsClosed(c.stopping) && c.reading.TryRLock() }

// unary is a grpc.UnaryServerInterceptor that lets stop cancel a request and wait for it.
func (c *localClient) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if !c.beginRead() {
		return nil, rpctypes.ErrGRPCStopped
	}
	defer c.reading.RUnlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.Ctx(), cancel)()
	res, err := handler(ctx, req)
	if err != nil && c.Ctx().Err() != nil {
		return nil, rpctypes.ErrGRPCStopped
	}
	return res, err
}

// localWatches lets stop wait for the server's side of a watch, which outlives the client's side.
type localWatches struct {
	etcdserverpb.WatchServer
	client *localClient
}

// Watch implements etcdserverpb.WatchServer.
func (w localWatches) Watch(stream etcdserverpb.Watch_WatchServer) error {
	if !w.client.beginRead() {
		return rpctypes.ErrGRPCStopped
	}
	defer w.client.reading.RUnlock()
	return w.WatchServer.Watch(stream)
}

// interceptedKV intercepts the requests that can read the database. etcd executes the others as Raft entries.
type interceptedKV struct {
	etcdserverpb.KVServer
	interceptor grpc.UnaryServerInterceptor
}

// Range implements etcdserverpb.KVServer.
func (kv interceptedKV) Range(ctx context.Context, req *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	return intercept(ctx, req, kv.interceptor, kv.KVServer.Range)
}

// Txn implements etcdserverpb.KVServer.
func (kv interceptedKV) Txn(ctx context.Context, req *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	return intercept(ctx, req, kv.interceptor, kv.KVServer.Txn)
}

func intercept[Req, Res any](
	ctx context.Context, req Req, interceptor grpc.UnaryServerInterceptor, call func(context.Context, Req) (Res, error),
) (Res, error) {
	reply, err := interceptor(ctx, req, nil, func(ctx context.Context, _ any) (any, error) { return call(ctx, req) })
	res, _ := reply.(Res)
	return res, err
}
