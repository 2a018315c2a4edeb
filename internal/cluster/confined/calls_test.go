package confined

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/time/rate"

	confinedv1 "github.com/argon-cluster/argon/api/argon/confined/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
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

// A confined server does not send an image's configuration, but each update stores it again.
func TestUpdateIsChargedForWhatItStores(t *testing.T) {
	const configBytes = 30 << 10
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	view := catalog.NewView(store, slog.New(slog.NewTextHandler(t.Output(), nil)))
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = view.Run(t.Context()) })
	txn := store.Txn()
	txn.Create(&image{
		Meta: &argonv1.Meta{Id: "i", Name: "i"}, Copies: []*argonv1.ImageCopy{{ServerId: "me"}},
		Config: &argonv1.ImageConfig{Command: []string{strings.Repeat("x", configBytes)}},
	})
	if err := errors.Join(txn.Commit(t.Context()), view.Sync(t.Context())); err != nil {
		t.Fatal(err)
	}
	c := call{
		Backend: Backend{Store: store, View: view}, caller: "me", sync: &(&Gateway{}).sync,
		allowance: &allowance{budget: rate.NewLimiter(1, writeBurst)},
	}
	update := edit(&view.State().Images, "i", func(i *image) { i.Copies[0].CopiedBytes++ })
	if _, err := c.updateRecords(t.Context(), &confinedv1.UpdateRecordsRequest{Records: []*confinedv1.Record{wrap(update)}}); err != nil {
		t.Fatal(err)
	}
	if charged := writeBurst - c.budget.Tokens(); charged < configBytes {
		t.Errorf("%.0f bytes were charged, want at least %d", charged, configBytes)
	}
}

// cancelingKV cancels a call during its first read, and notes whether that read's context ended too.
type cancelingKV struct {
	clientv3.KV
	cancel func()
	err    error
}

func (kv *cancelingKV) Get(ctx context.Context, _ string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	kv.cancel()
	kv.err = ctx.Err()
	return nil, errors.New("stopped by the test")
}

func TestAppendingEventsCannotBeCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	kv, cli := &cancelingKV{cancel: cancel}, clientv3.NewCtxClient(t.Context())
	cli.KV = kv
	g := &Gateway{
		Backend: func() (Backend, error) { return Backend{Store: catalog.NewStore(cli)}, nil },
		Caller:  func(context.Context) string { return "me" },
	}
	c, err := g.begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.appendEvents(ctx, &confinedv1.AppendEventsRequest{Events: []*argonv1.Event{{}}}) // kv makes it fail.
	if ctx.Err() == nil || kv.err != nil {
		t.Errorf("the call's context has the error %v, and that of the write %v", ctx.Err(), kv.err)
	}
}
