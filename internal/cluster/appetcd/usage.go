package appetcd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/v3"
)

const (
	// AppQuota is the storage quota of one app in bytes.
	AppQuota = 64 << 20
	// keyCost is the overhead in bytes of a key, in addition to its name and value.
	keyCost = 128
	// smallPage and largePage are the lower and upper bounds, in bytes, on the target size of one
	// page in a paginated read of keys.
	smallPage, largePage = 1 << 20, 8 << 20
)

// SetFull blocks or unblocks puts for all apps.
func SetFull(ctx context.Context, etcd *clientv3.Client, full bool) error {
	return setFullMarker(ctx, etcd, FullKey, full)
}

func setFullMarker(ctx context.Context, etcd *clientv3.Client, key string, full bool) (err error) {
	if full {
		_, err = etcd.Put(ctx, key, "")
	} else {
		_, err = etcd.Delete(ctx, key)
	}
	if err != nil {
		return fmt.Errorf("update the key that marks an app as over its etcd quota: %w", err)
	}
	return nil
}

// usageTracker tracks the bytes that each app stores.
type usageTracker struct {
	etcd  *clientv3.Client
	quota int64
	used  map[string]int64
	full  map[string]bool
}

// EnforceQuota limits each app's stored data to "most" bytes, and runs until ctx is done. Only one
// process may run it. It sees each write only after the write is committed, so an app can exceed
// its quota by whatever it writes before EnforceQuota reacts.
func EnforceQuota(ctx context.Context, etcd *clientv3.Client, most int64) error {
	a := &usageTracker{etcd: etcd, quota: most, used: map[string]int64{}, full: map[string]bool{}}
	revision, err := a.count(ctx)
	if err != nil {
		return fmt.Errorf("measure the apps' etcd storage usage: %w", err)
	}
	for app := range a.used {
		if err := a.updateMarker(ctx, app); err != nil {
			return err
		}
	}
	for app := range a.full { // This clears the markers of removed apps.
		if err := a.updateMarker(ctx, app); err != nil {
			return err
		}
	}
	for res := range etcd.Watch(ctx, dataPrefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithPrevKV()) {
		if err := res.Err(); err != nil {
			return fmt.Errorf("watch the apps' etcd storage usage: %w", err)
		}
		for app, growth := range growthByApp(res.Events) {
			a.used[app] += growth
			if err := a.updateMarker(ctx, app); err != nil {
				return err
			}
		}
	}
	if ctx.Err() == nil {
		return errors.New("watch the apps' etcd storage usage: watch closed")
	}
	return nil
}

// growthByApp returns by how many bytes the events change the usage of each app.
func growthByApp(events []*clientv3.Event) map[string]int64 {
	// Nested transactions can change a key twice in one revision. Both events then have the value from before it.
	growth, latest := map[string]int64{}, map[string]int64{}
	for _, e := range events {
		before, repeated := latest[string(e.Kv.Key)]
		if !repeated {
			before = quotaSize(e.PrevKv)
		}
		var after int64
		if e.Type == clientv3.EventTypePut {
			after = quotaSize(e.Kv)
		}
		latest[string(e.Kv.Key)] = after
		growth[owner(e.Kv)] += after - before
	}
	return growth
}

func owner(kv *mvccpb.KeyValue) string {
	app, _ := splitKey(kv.Key)
	return app
}

// splitKey returns the ID of the app that has a key, and the rest of the key.
func splitKey(key []byte) (appID, rest string) {
	appID, rest, _ = strings.Cut(strings.TrimPrefix(string(key), dataPrefix), "/")
	return appID, rest
}

// quotaSize returns what a key counts toward its app's quota.
func quotaSize(kv *mvccpb.KeyValue) int64 {
	if kv.GetLease() != 0 {
		return max(size(kv), leasedKeyCost)
	}
	return size(kv)
}

func size(kv *mvccpb.KeyValue) int64 {
	if kv == nil {
		return 0
	}
	return int64(len(kv.Key) + len(kv.Value) + keyCost)
}

// updateMarker marks an app as full when it exceeds its quota, and clears the marker when usage
// falls to 90% of the quota.
func (a *usageTracker) updateMarker(ctx context.Context, app string) error {
	used, was := a.used[app], a.full[app]
	if used <= 0 {
		delete(a.used, app)
	}
	full := used > a.quota || was && used > a.quota/10*9
	if full == was {
		return nil
	}
	if err := setFullMarker(ctx, a.etcd, fullKeyPrefix+app, full); err != nil {
		return err
	}
	if a.full[app] = full; !full {
		delete(a.full, app)
	}
	return nil
}

// count measures the usage of all apps at a single revision, reading one page at a time.
func (a *usageTracker) count(ctx context.Context) (revision int64, err error) {
	marks, err := a.etcd.Get(ctx, fullKeyPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return 0, err
	}
	for _, kv := range marks.Kvs {
		a.full[strings.TrimPrefix(string(kv.Key), fullKeyPrefix)] = true
	}
	revision = marks.Header.Revision
	from, end, limit := dataPrefix, clientv3.GetPrefixRangeEnd(dataPrefix), int64(64)
	for {
		res, err := a.etcd.Get(ctx, from, clientv3.WithRange(end), clientv3.WithRev(revision), clientv3.WithLimit(limit))
		if err != nil {
			return 0, err
		}
		var page int64
		for _, kv := range res.Kvs {
			a.used[owner(kv)] += quotaSize(kv)
			page += size(kv)
		}
		if !res.More {
			return revision, nil
		}
		from = string(res.Kvs[len(res.Kvs)-1].Key) + "\x00"
		switch {
		case page < smallPage:
			limit *= 2
		case page > largePage:
			limit = max(1, limit/2)
		}
	}
}
