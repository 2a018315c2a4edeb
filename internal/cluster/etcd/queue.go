package etcd

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

const (
	// maxConcurrentWrites is the number of small writes that a voter's etcd processes concurrently.
	// It is large enough that several writes can share one disk sync. A write counts as small if it
	// has at most maxSmallWriteOps operations.
	maxConcurrentWrites = 32
	maxSmallWriteOps    = 8
)

// queueWrites returns an interceptor that queues small writes before they reach etcd. Thousands of
// such writes arrive at once after a rack fails, and a write that waits in this queue costs less
// than one that waits inside etcd. Urgent requests bypass the queue: lease requests, leader
// election requests and the leader's batched writes.
func queueWrites() grpc.UnaryServerInterceptor {
	slots := make(chan struct{}, maxConcurrentWrites)
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		txn, _ := req.(*etcdserverpb.TxnRequest)
		ops := txn.GetSuccess()
		if len(ops) == 0 || len(ops) > maxSmallWriteOps || ops[0].GetRequestPut() == nil || ops[0].GetRequestPut().GetLease() != 0 {
			return handler(ctx, req)
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			return handler(ctx, req)
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// localClient returns a key-value client for an etcd member that runs in this process. The client's
// transactions wait in the same queue as transactions that arrive over the network.
func localClient(ctx context.Context, s *etcdserver.EtcdServer, queue grpc.UnaryServerInterceptor) *clientv3.Client {
	cli := clientv3.NewCtxClient(ctx)
	cli.KV = clientv3.NewKVFromKVClient(adapter.KvServerToKvClient(queuedKV{v3rpc.NewQuotaKVServer(s), s, queue}), cli)
	return cli
}

type queuedKV struct {
	etcdserverpb.KVServer
	member *etcdserver.EtcdServer
	queue  grpc.UnaryServerInterceptor
}

// Txn implements etcdserverpb.KVServer.
func (q queuedKV) Txn(ctx context.Context, req *etcdserverpb.TxnRequest) (res *etcdserverpb.TxnResponse, err error) {
	_, err = q.queue(ctx, req, nil, func(ctx context.Context, _ any) (any, error) {
		res, err = endIfLost(ctx, q.member, func(ctx context.Context) (*etcdserverpb.TxnResponse, error) {
			return q.KVServer.Txn(ctx, req)
		})
		return res, err
	})
	return res, err
}
