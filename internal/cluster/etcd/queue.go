package etcd

import (
	"context"
	"slices"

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

// localClient returns a key-value client for an etcd member that runs in this process. Its transactions pass
// through the given interceptors, which they share with the transactions that arrive over the network.
func localClient(ctx context.Context, s *etcdserver.EtcdServer, chain []grpc.UnaryServerInterceptor) *clientv3.Client {
	kv := v3rpc.NewQuotaKVServer(s)
	for _, interceptor := range slices.Backward(chain) {
		kv = interceptedKV{kv, interceptor}
	}
	cli := clientv3.NewCtxClient(ctx)
	cli.KV = clientv3.NewKVFromKVClient(adapter.KvServerToKvClient(kv), cli)
	return cli
}

type interceptedKV struct {
	etcdserverpb.KVServer
	interceptor grpc.UnaryServerInterceptor
}

// Txn implements etcdserverpb.KVServer.
func (kv interceptedKV) Txn(ctx context.Context, req *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	res, err := kv.interceptor(ctx, req, nil, func(ctx context.Context, _ any) (any, error) {
		return kv.KVServer.Txn(ctx, req)
	})
	txn, _ := res.(*etcdserverpb.TxnResponse)
	return txn, err
}
