package etcd

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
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
