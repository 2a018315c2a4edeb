package appetcd

import (
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Sweep removes what programs have left that are no more: who removed them may have ended before
// it came to their keys. What exists says must be so now, and not what some server has heard: a
// program whose keys go has lost them.
func Sweep(ctx context.Context, etcd *clientv3.Client, exists func(ctx context.Context, appID string) (bool, error)) error {
	res, err := etcd.Get(ctx, numberPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("list the programs that keep something: %w", err)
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
