package appetcd

import (
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A watch whose revision has been compacted must still count against the watch limit, because etcd
// keeps the watch in memory until the client cancels it.
func TestCompactedWatchCountsUntilCanceled(t *testing.T) {
	var watches Gauge
	count := newWatchCount(&watches, func() int64 { return 1 })
	count.request(&etcdserverpb.WatchCreateRequest{Key: []byte("k")}, nil)
	for _, step := range []struct {
		response *etcdserverpb.WatchResponse
		want     int64
	}{
		{&etcdserverpb.WatchResponse{Created: true}, 1},
		{&etcdserverpb.WatchResponse{Canceled: true, CompactRevision: 5}, 1},
		{&etcdserverpb.WatchResponse{Canceled: true}, 0},
	} {
		if count.response(step.response); watches.Load() != step.want {
			t.Errorf("after %v: %d watches count, want %d", step.response, watches.Load(), step.want)
		}
	}
}
