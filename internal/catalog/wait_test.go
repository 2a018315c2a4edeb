package catalog_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// After an outage, all followers of a relay wait for its view at once. The work that they cause must
// not grow with their number.
func TestManyWaitersShareProgressRequests(t *testing.T) {
	const waiters, writes, interval = 1000, 50, 20 * time.Millisecond
	etcd, cli := catalogtest.StartEtcd(t)
	requests := etcd.IgnoreProgressRequests()
	s := create(t, cli)
	first := mustCreateMachine(t, s, "first").GetMeta().GetRevision()
	began, v := time.Now(), runView(t, s)

	var waiting sync.WaitGroup
	for i := range int64(waiters) {
		waiting.Go(func() {
			want := first + writes - i%writes
			if err := v.WaitFor(t.Context(), want); err != nil || v.State().Revision < want {
				t.Errorf("WaitFor(%d) = %v at revision %d", want, err, v.State().Revision)
			}
		})
	}
	for i := range writes {
		mustCreateMachine(t, s, fmt.Sprint("m", i))
	}
	waiting.Wait()
	// A slow machine only raises the limit.
	if got, limit := requests.Load(), 2*int64(time.Since(began)/interval)+5; got > limit {
		t.Errorf("sent %d progress requests, want at most %d", got, limit)
	}
}
