package redundancy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testCluster runs a Watcher on s1. All its servers have a lease and a data address.
type testCluster struct {
	*Watcher
	mu      sync.Mutex
	st      *catalog.State
	verdict multipath.Verdict
	events  []string
}

func newTestCluster(t *testing.T, servers int) *testCluster {
	c := &testCluster{st: catalog.NewState()}
	for i := range servers {
		id := fmt.Sprint("s", i+1)
		c.st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Address: id, DataAddress: id + "-data"})
		c.st.Leases.Put(id, &argonv1.Lease{ServerId: id})
	}
	c.Watcher = &Watcher{
		ServerID: "s1",
		State: func() *catalog.State {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.st.Clone()
		},
		Probe: func(context.Context, string, string, time.Duration) multipath.Verdict {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.verdict
		},
		Emit: func(e *argonv1.Event) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.events = append(c.events, e.GetReason()+": "+e.GetMessage())
		},
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = c.Run(t.Context()) })
	return c
}

// step gives every server a verdict, applies change if it is not nil, and returns the events that
// are recorded within d.
func (c *testCluster) step(v multipath.Verdict, change func(*catalog.State), d time.Duration) []string {
	c.mu.Lock()
	if c.verdict, c.events = v, nil; change != nil {
		change(c.st)
	}
	c.mu.Unlock()
	time.Sleep(d)
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.events
}

func TestReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, 4)
		for _, tt := range []struct {
			name       string
			verdict    multipath.Verdict
			change     func(*catalog.State)
			main, data int
			want       []string
		}{
			{"healthy", multipath.BothUp, nil, 0, 0, nil},
			{"main switch fails", multipath.AddressDown, nil, 3, 0, []string{"link-failed: s1 cannot reach s2, s3, s4 on the main network; no redundant network is left"}},
			{"silence is not a repair", multipath.Inconclusive, nil, 3, 0, nil},
			{"removal is not a repair", multipath.AddressDown, func(st *catalog.State) { st.Servers.Delete("s4") }, 2, 0, nil},
			{"networks fail in turn", multipath.OtherDown, nil, 0, 2, []string{
				"link-restored: s1 reaches s2, s3 on the main network again",
				"link-failed: s1 cannot reach s2, s3 on the data network; no redundant network is left",
			}},
			{"lost server is not probed", multipath.BothUp, func(st *catalog.State) { st.Leases.Delete("s3") }, 0, 1, []string{"link-restored: s1 reaches s2 on the data network again"}},
			{"leader has one network", multipath.OtherDown, func(st *catalog.State) { st.Servers.Put("s1", &argonv1.Server{}) }, 0, 0, nil},
		} {
			if got := c.step(tt.verdict, tt.change, time.Minute); !slices.Equal(got, tt.want) {
				t.Errorf("%s: events %q, want %q", tt.name, got, tt.want)
			}
			if got, want := c.Unreachable(), map[string]int{"main": tt.main, "data": tt.data}; !maps.Equal(got, want) {
				t.Errorf("%s: unreachable %v, want %v", tt.name, got, want)
			}
		}
	})
}

func TestLargeClusterRecordsOneEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := newTestCluster(t, 1000).step(multipath.OtherDown, nil, time.Minute)
		want := []string{"link-failed: s1 cannot reach s10, s100, s1000, s101, s102, s103, s104, s105 and 991 more on the data network; no redundant network is left"}
		if !slices.Equal(got, want) {
			t.Errorf("events %q, want %q", got, want)
		}
	})
}

func TestFlappingLinkIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, events := newTestCluster(t, 2), 0
		for range 2 * eventBurst {
			events += len(c.step(multipath.BothUp, nil, roundInterval)) + len(c.step(multipath.OtherDown, nil, roundInterval))
		}
		if events != eventBurst || c.Unreachable()["data"] != 1 {
			t.Errorf("%d events and unreachable %v, want %d events and one server", events, c.Unreachable(), eventBurst)
		}
		if got := c.step(multipath.OtherDown, nil, 2*eventInterval); len(got) != 1 {
			t.Errorf("events after the link stayed down: %q, want one", got)
		}
	})
}
