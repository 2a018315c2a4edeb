package etcd

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestQueueWrites(t *testing.T) {
	puts := func(n int, lease int64) any {
		put := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: &etcdserverpb.PutRequest{Lease: lease}}}
		return &etcdserverpb.TxnRequest{Success: slices.Repeat([]*etcdserverpb.RequestOp{put}, n)}
	}
	for name, c := range map[string]struct {
		request any
		want    int64
	}{
		"small writes": {puts(1, 0), maxConcurrentWrites},
		"batches":      {puts(64, 0), 100},
		"election":     {puts(1, 7), 100},
		"leases":       {&etcdserverpb.LeaseGrantRequest{}, 100},
	} {
		synctest.Test(t, func(t *testing.T) {
			var in atomic.Int64
			queue := queueWrites()
			for range 100 {
				go queue(t.Context(), c.request, nil, func(ctx context.Context, _ any) (any, error) {
					in.Add(1)
					<-ctx.Done()
					return nil, nil
				})
			}
			if synctest.Wait(); in.Load() != c.want {
				t.Errorf("%s: %d of 100 requests reached etcd, want %d", name, in.Load(), c.want)
			}
		})
	}
}
