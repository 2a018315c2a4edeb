package etcd

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"
	"google.golang.org/grpc"
)

// This file ends the transactions that a change of the etcd leader has lost, so that the catalog repeats them. Raft
// silently drops a proposal that a follower has forwarded to a failed leader. etcd would hold such a request until
// its deadline, although the voters have quorum again.

// endLostTxns returns an interceptor that cancels a transaction and returns ErrGRPCStopped if the leader changes, and
// the transaction has no result by the time the member has applied the new leader's log.
func endLostTxns(started *atomic.Pointer[Server]) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		s := started.Load()
		if _, isTxn := req.(*etcdserverpb.TxnRequest); !isTxn || s == nil {
			return handler(ctx, req)
		}
		var watcher sync.WaitGroup
		defer watcher.Wait()
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		leaderChanged := s.Embedded.Server.LeaderChangedNotify()
		watcher.Go(func() {
			select {
			case <-ctx.Done():
			case <-leaderChanged:
				err := etcderrors.ErrLeaderChanged
				for errors.Is(err, etcderrors.ErrLeaderChanged) {
					err = s.Embedded.Server.LinearizableReadNotify(ctx)
				}
				cancel(rpctypes.ErrGRPCStopped)
			}
		})
		res, err := handler(ctx, req)
		if err != nil && errors.Is(context.Cause(ctx), rpctypes.ErrGRPCStopped) {
			err = rpctypes.ErrGRPCStopped
		}
		return res, err
	}
}
