package catalog

import (
	"context"
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/etcdwatch"
)

// etcd is a client whose requests, except for watches, have the timeout of Store.WithTimeout.
type etcd struct {
	*clientv3.Client
	// The "confined" function returns the Remote that replaces etcd while this server is confined.
	// The function is nil for a server that is never confined; see OpenConfinable.
	confined func() Remote
	// settings holds the cluster's settings, as a view of the store last saw them. It is nil outside a Store.
	settings *atomic.Pointer[argonv1.Settings]
	// schema holds the value that a Store expects at schemaKey. See schemaGuard.
	schema *atomic.Value
}

// NewWatcher returns a watcher with a gRPC stream of its own. The caller must close it.
//
// A watch that may time out must not use the client's shared stream. If a watch is canceled before
// etcd has confirmed it, the client (3.7) keeps that stream open and queues all later watches behind
// the missing confirmation. Retries then never leave a voter that has frozen.
func NewWatcher(cli *clientv3.Client) clientv3.Watcher {
	return etcdwatch.New(etcdserverpb.NewWatchClient(cli.ActiveConnection()), cli)
}

func (e etcd) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := e.withTimeout(ctx)
	defer cancel()
	return e.Client.Get(ctx, key, opts...)
}

func (e etcd) Put(ctx context.Context, key, value string, opts ...clientv3.OpOption) error {
	_, err := e.retryWrite(ctx, func(ctx context.Context) error {
		_, err := e.Client.Put(ctx, key, value, opts...)
		return err
	})
	return err
}

func (e etcd) Delete(ctx context.Context, key string, opts ...clientv3.OpOption) error {
	_, err := e.retryWrite(ctx, func(ctx context.Context) error {
		_, err := e.Client.Delete(ctx, key, opts...)
		return err
	})
	return err
}

// Txn runs the "then" operations if the guards hold. If they do not hold, it runs the read
// operations in "otherwise".
//
// Txn retries if a voter goes away during an attempt. The interrupted attempt may have been applied,
// which would make the guards fail on the retry. In that case, Txn returns ErrIndeterminate
// together with the results of the reads.
func (e etcd) Txn(ctx context.Context, guards []clientv3.Cmp, then, otherwise []clientv3.Op) (res *clientv3.TxnResponse, err error) {
	interrupted, err := e.retryWrite(ctx, func(ctx context.Context) (err error) {
		res, err = e.Client.Txn(ctx).If(guards...).Then(then...).Else(otherwise...).Commit()
		return err
	})
	if err == nil && interrupted != nil && !res.Succeeded {
		err = fmt.Errorf("%w: %w", ErrIndeterminate, interrupted)
	}
	return res, err
}

// absent returns a comparison that holds if the key does not exist.
func absent(key string) clientv3.Cmp { return clientv3.Compare(clientv3.ModRevision(key), "=", 0) }
