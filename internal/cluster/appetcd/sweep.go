package appetcd

import (
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Sweep deletes the keys of apps that no longer exist. Such keys remain if the removal of an app
// was interrupted. The "exists" function must use a linearizable read and not a cached view,
// because the deletion cannot be undone.
func Sweep(ctx context.Context, etcd *clientv3.Client, exists func(ctx context.Context, appID string) (bool, error)) error {
	res, err := etcd.Get(ctx, numberPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("list registered apps: %w", err)
	}
	for _, kv := range res.Kvs {
		id := strings.TrimPrefix(string(kv.Key), numberPrefix)
		there, err := exists(ctx, id)
		if err == nil && !there {
			err = Remove(ctx, etcd, id)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
