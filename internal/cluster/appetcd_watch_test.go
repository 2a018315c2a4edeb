package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

func TestVoterLimitsWatchCost(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*timeout)
	defer cancel()
	voter := newTestCluster(t).first()
	if err := voter.member.Store().Apps.Create(ctx, &catalogv1.App{Meta: &argonv1.Meta{Id: "p", Name: "p"}}); err != nil {
		t.Fatal(err)
	}
	c := voter.appClient("p")
	put := func(key, value string) int64 {
		res, err := c.Put(ctx, key, value)
		if err != nil {
			t.Fatal(err)
		}
		return res.Header.Revision
	}
	start := put("small", "old")
	put("small", "new")
	for i := range appetcd.MaxCatchUpBytes>>20 + 1 {
		put(fmt.Sprint("big/", i%6), strings.Repeat("x", 1<<20))
	}

	if res := <-c.Watch(ctx, "big/", clientv3.WithPrefix(), clientv3.WithRev(start)); !errors.Is(res.Err(), rpctypes.ErrCompacted) {
		t.Errorf("watch of a long history: got %v, want ErrCompacted", res.Err())
	}
	for want, options := range map[string][]clientv3.OpOption{"": nil, "old": {clientv3.WithPrevKV()}} {
		res := <-c.Watch(ctx, "small", append(options, clientv3.WithRev(start))...)
		if len(res.Events) != 2 || res.Events[0].PrevKv != nil || string(res.Events[1].PrevKv.GetValue()) != want {
			t.Errorf("watch of a short history: got %v, %v; want the previous value %q", res.Events, res.Err(), want)
		}
	}

	deletions := c.Watch(ctx, "big/", clientv3.WithPrefix(), clientv3.WithPrevKV())
	if _, err := c.Delete(ctx, "big/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	if res := <-deletions; !strings.Contains(fmt.Sprint(res.Err()), "watch response is larger") {
		t.Errorf("previous values of 6 MiB: got %v, want ErrEventsTooLarge", res.Err())
	}
}

func TestWatchFiltersAreDeduplicated(t *testing.T) {
	r := &etcdserverpb.WatchCreateRequest{Filters: []etcdserverpb.WatchCreateRequest_FilterType{0, 1, 0, 1, 0}}
	new(appetcd.WatchCost).Request(nil, r)
	if len(r.Filters) != 2 {
		t.Errorf("filters are %v", r.Filters)
	}
}
