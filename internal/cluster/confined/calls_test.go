package confined

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	clientv3 "go.etcd.io/etcd/client/v3"

	confinedv1 "github.com/argon-cluster/argon/api/argon/confined/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// stalledKV counts reads, and never answers them.
type stalledKV struct {
	clientv3.KV
	reads atomic.Int32
}

func (kv *stalledKV) Get(ctx context.Context, _ string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	kv.reads.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

// A confined server may run only one scan of the event log at a time. Each scan holds the log in
// memory, and the server can inflate the log by adding events.
func TestEventLogIsScannedOnceAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		kv, cli := &stalledKV{}, clientv3.NewCtxClient(ctx)
		cli.KV = kv
		g := &Gateway{
			Backend: func() (Backend, error) { return Backend{Store: catalog.NewStore(cli)}, nil },
			Caller:  func(context.Context) string { return "me" },
		}
		var calls sync.WaitGroup
		for range 8 {
			calls.Go(func() {
				if c, err := g.begin(ctx); err == nil {
					_, _ = c.listEvents(ctx, &confinedv1.ListEventsRequest{})
				}
			})
		}
		synctest.Wait()
		if n := kv.reads.Load(); n != 1 {
			t.Errorf("%d scans are running, want 1", n)
		}
		cancel()
		calls.Wait()
	})
}
