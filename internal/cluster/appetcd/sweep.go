package appetcd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// Sweep deletes the keys and the leases of apps that no longer exist. Such keys remain if the removal of an app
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
	return revokeOrphans(ctx, etcd)
}

// revokeOrphans revokes the leases in the range of no registered app, which could otherwise last for centuries.
func revokeOrphans(ctx context.Context, etcd *clientv3.Client) error {
	// An app registers before it gets a lease, so the leases must be listed first.
	leases, err := etcd.Leases(ctx)
	if err != nil {
		return fmt.Errorf("list leases: %w", err)
	}
	apps, err := etcd.Get(ctx, numberPrefix, clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("list registered apps: %w", err)
	}
	registered := map[int64]bool{}
	for _, kv := range apps.Kvs {
		number, err := parseNumber(kv.Value)
		if err != nil {
			return err
		}
		registered[number] = true
	}
	const concurrency = 32
	var revoking errgroup.Group
	revoking.SetLimit(concurrency)
	for _, l := range leases.Leases {
		if registered[int64(l.ID)>>leaseBits] {
			continue
		}
		revoking.Go(func() error {
			if _, err := etcd.Revoke(ctx, l.ID); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return fmt.Errorf("revoke lease %x of a removed app: %w", l.ID, err)
			}
			return nil
		})
	}
	return revoking.Wait()
}
