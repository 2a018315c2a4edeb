package appetcd

import (
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"
)

func TestCatchUpCountsEachChangeOnce(t *testing.T) {
	config := backend.DefaultBackendConfig(zap.NewNop())
	config.Path, config.BatchInterval = filepath.Join(t.TempDir(), "db"), time.Hour
	history := backend.New(config)
	defer history.Close()
	store := mvcc.NewStore(zap.NewNop(), history, &lease.FakeLessor{}, mvcc.StoreConfig{})
	defer store.Close()

	const size = 10_000
	r := &etcdserverpb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1}
	for puts := 1; puts <= 2; puts++ {
		store.Put(r.Key, make([]byte, size), lease.NoLease)
		buffered := catchUpBytes(history, r)
		history.ForceCommit()
		if committed := catchUpBytes(history, r); buffered/size != puts || committed != buffered {
			t.Errorf("%d puts of %d bytes count as %d bytes before the commit, and %d after it", puts, size, buffered, committed)
		}
	}
}

func TestWatchKeepsOnlyKnownFilters(t *testing.T) {
	r := &etcdserverpb.WatchCreateRequest{Filters: []etcdserverpb.WatchCreateRequest_FilterType{7, 1, -3, 0, 1, 2}}
	new(WatchCost).Request(nil, r)
	if len(r.Filters) != 2 || r.Filters[0] != etcdserverpb.WatchCreateRequest_NOPUT || r.Filters[1] != etcdserverpb.WatchCreateRequest_NODELETE {
		t.Errorf("filters: %v", r.Filters)
	}
}
