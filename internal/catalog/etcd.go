package catalog

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// answerTimeout bounds each request to etcd. An etcd without a majority answers
// in time that it has none; one that is frozen, or whose host lost its power,
// would otherwise hold a loop up until the connection is given up. It is longer
// than the choice of a new etcd leader takes.
const answerTimeout = 5 * time.Second

// etcd is a client whose requests are bounded by answerTimeout; watches are
// not.
type etcd struct {
	*clientv3.Client
	// confined is nil for a server that is never confined; see OpenConfinable.
	confined func() Remote
}

func (e etcd) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	return e.Client.Get(ctx, key, opts...)
}

func (e etcd) Put(ctx context.Context, key, value string, opts ...clientv3.OpOption) error {
	_, err := retryStopped(ctx, func(ctx context.Context) error {
		_, err := e.Client.Put(ctx, key, value, opts...)
		return err
	})
	return err
}

func (e etcd) Delete(ctx context.Context, key string, opts ...clientv3.OpOption) error {
	_, err := retryStopped(ctx, func(ctx context.Context) error {
		_, err := e.Client.Delete(ctx, key, opts...)
		return err
	})
	return err
}

// Txn does what follows if the guards hold, and otherwise reads. If a voter stopped during an
// earlier attempt, that attempt may be the reason why the guards do not hold: the error is then
// ErrIndeterminate, and the response has the reads.
func (e etcd) Txn(ctx context.Context, guards []clientv3.Cmp, then, otherwise []clientv3.Op) (res *clientv3.TxnResponse, err error) {
	interrupted, err := retryStopped(ctx, func(ctx context.Context) (err error) {
		res, err = e.Client.Txn(ctx).If(guards...).Then(then...).Else(otherwise...).Commit()
		return err
	})
	if err == nil && interrupted != nil && !res.Succeeded {
		err = fmt.Errorf("%w: %w", ErrIndeterminate, interrupted)
	}
	return res, err
}

// absent is the guard that there is no such key.
func absent(key string) clientv3.Cmp { return clientv3.Compare(clientv3.ModRevision(key), "=", 0) }
