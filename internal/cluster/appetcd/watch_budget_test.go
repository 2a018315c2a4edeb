package appetcd

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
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

func TestOverlappingWatchesAreLimited(t *testing.T) {
	var watches Gauge
	count := newWatchCount(&watches, func() int64 { return MaxWatches })
	count.ranges = &rangeSet{}
	var lastID int64
	accepts := func(start, end string) bool {
		lastID++
		count.request(&etcdserverpb.WatchCreateRequest{Key: []byte(start), RangeEnd: []byte(end)}, nil)
		res := &etcdserverpb.WatchResponse{Created: true, WatchId: lastID}
		count.response(res)
		return res.GetCancelReason() == ""
	}
	for range MaxOverlappingWatches - 1 {
		if !accepts("a", "b") || !accepts("b", "c") {
			t.Fatal("adjacent ranges count as overlapping")
		}
	}
	if !accepts("a", "z") || !accepts("a", "") || !accepts("c", "d") || accepts("a1", "a2") {
		t.Error("the limit does not apply to exactly the ranges that overlap")
	}
	count.response(&etcdserverpb.WatchResponse{Canceled: true, WatchId: 1})
	if !accepts("a1", "a2") {
		t.Error("a canceled watch still counts")
	}
	if count.close(); watches.Load() != 0 || len(count.ranges.ranges) != 0 {
		t.Errorf("%d watches and %d ranges outlast their stream", watches.Load(), len(count.ranges.ranges))
	}
}

func TestEventsOfAReusedWatchIDFollowItsCreation(t *testing.T) {
	s, err := new(ServerBudget).OpenStream(func() int64 { return 1 })
	if err != nil {
		t.Fatal(err)
	}
	event, created := &etcdserverpb.WatchResponse{WatchId: 7}, &etcdserverpb.WatchResponse{WatchId: 7, Created: true}
	late := s.Ordered(event)
	request := &etcdserverpb.WatchCreateRequest{Key: []byte("k"), WatchId: 7, Fragment: true}
	s.Request(nil, request)
	if early, due := s.Ordered(event), s.Ordered(created); late != nil || early != nil || !slices.Equal(due, []*etcdserverpb.WatchResponse{created, event}) {
		t.Errorf("sent %v, %v and %v", late, early, due)
	}
	if request.GetFragment() {
		t.Error("etcd would split the responses")
	}
}

func TestLeasedKeysFillTheQuota(t *testing.T) {
	if most := AppQuota / quotaSize(&mvccpb.KeyValue{Lease: 1}); most > MaxDeletedKeys {
		t.Errorf("the end of a lease can delete %d keys", most)
	}
}

func TestKeyThatChangesTwiceInARevisionIsSubtractedOnce(t *testing.T) {
	old := &mvccpb.KeyValue{Key: []byte(dataPrefix + "a/s/k"), Value: make([]byte, 1000)}
	empty := &mvccpb.KeyValue{Key: old.Key}
	events := []*clientv3.Event{{Type: clientv3.EventTypePut, Kv: empty, PrevKv: old}, {Type: clientv3.EventTypeDelete, Kv: empty, PrevKv: old}}
	if got := growthByApp(events)["a"]; got != -quotaSize(old) {
		t.Errorf("the usage changes by %d, want %d", got, -quotaSize(old))
	}
}

func TestAbandonedCallKeepsItsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		ctx, cancel := context.WithCancel(t.Context())
		release, err := b.acquire(ctx, false)
		if err != nil {
			t.Fatal(err)
		}
		cancel()
		release()
		held := len(b.large)
		time.Sleep(2 * abandonedCallTime)
		if held != 1 || len(b.large) != 0 {
			t.Errorf("%d slots are taken at first, and %d later", held, len(b.large))
		}
	})
}
