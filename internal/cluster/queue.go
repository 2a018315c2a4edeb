package cluster

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

const (
	// writesAtOnce is how many small changes a voter's etcd works on at once: enough to share each sync of
	// its disk. smallWrite is how many keys such a change has at most.
	writesAtOnce = 32
	smallWrite   = 8
)

// queueWrites has small changes wait before etcd, where that costs nothing. After the loss of a rack
// thousands come at once. What must not wait behind them passes: leases, the election, and the
// leader's batches.
func queueWrites() grpc.UnaryServerInterceptor {
	turns := make(chan struct{}, writesAtOnce)
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		txn, _ := req.(*etcdserverpb.TxnRequest)
		ops := txn.GetSuccess()
		if len(ops) == 0 || len(ops) > smallWrite || ops[0].GetRequestPut() == nil || ops[0].GetRequestPut().GetLease() != 0 {
			return handler(ctx, req)
		}
		select {
		case turns <- struct{}{}:
			defer func() { <-turns }()
			return handler(ctx, req)
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}
