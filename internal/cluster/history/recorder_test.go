package history

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// testCluster runs three recorders in a synctest bubble. Each server runs one instance of the app
// "shop", and each instance uses one CPU.
type testCluster struct {
	t     *testing.T
	dir   string
	state atomic.Pointer[catalog.State]
	// reachable maps a server's ID to its *Recorder.
	reachable sync.Map
	stop      map[string]func()
}

func newTestCluster(t *testing.T) *testCluster {
	c, st := &testCluster{t: t, dir: t.TempDir(), stop: map[string]func(){}}, catalog.NewState()
	st.Apps.Put("shop", &catalogv1.App{})
	for _, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id}, VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER})
		st.Leases.Put(id, &argonv1.Lease{})
		st.Machines.Put("shop-"+id, &catalogv1.Machine{Meta: &argonv1.Meta{Id: "shop-" + id}, InstanceOf: &argonv1.InstanceOf{AppId: "shop"}})
	}
	c.state.Store(st)
	for id := range st.Servers.All() {
		c.start(id)
	}
	time.Sleep(time.Second) // Keep the test's actions apart from the sampling times.
	return c
}

func (c *testCluster) start(id string) {
	started := time.Now()
	r := &Recorder{
		ServerID: id, Path: filepath.Join(c.dir, id), State: c.state.Load, Peer: c.peer, Log: slog.New(slog.DiscardHandler),
		Read: func(context.Context) (map[string]Counters, error) {
			return map[string]Counters{"shop-" + id: {CPUSeconds: time.Since(started).Seconds()}}, nil
		},
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { _ = r.Run(ctx) })
	c.reachable.Store(id, r)
	c.stop[id] = func() { c.reachable.Delete(id); cancel(); wg.Wait() }
	c.t.Cleanup(c.stop[id])
	synctest.Wait()
}

func (c *testCluster) peer(id string) (peerv1connect.PeerServiceClient, error) {
	r, ok := c.reachable.Load(id)
	if !ok {
		return nil, net.ErrClosed
	}
	return directClient{r: r.(*Recorder)}, nil
}

// directClient calls a recorder without a socket, which would stop synctest's clock.
type directClient struct {
	peerv1connect.PeerServiceClient
	r *Recorder
}

func (d directClient) PushSamples(ctx context.Context, req *peerv1.PushSamplesRequest) (*peerv1.PushSamplesResponse, error) {
	return nil, d.r.pushTo(ctx, d.r.ServerID, req.GetSeries())
}

func (d directClient) FetchSamples(_ context.Context, req *peerv1.FetchSamplesRequest) (*peerv1.FetchSamplesResponse, error) {
	return d.r.Store.Fetch(time.Now(), req), nil
}

// want queries a series from a server that is not a collector.
func (c *testCluster) want(id string, span time.Duration, count int, cores float32) {
	c.t.Helper()
	got, err := (&Recorder{State: c.state.Load, Peer: c.peer}).Query(c.t.Context(), id, span)
	if err != nil || len(got) != count || count > 0 && got[0].GetCpuCores() != cores {
		c.t.Errorf("series %s: got %v and error %v, want %d samples of %v cores", id, got, err, count, cores)
	}
}

func TestQueryMergesCollectors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		time.Sleep(time.Minute)
		for _, id := range []string{"a", "b"} { // Each collector misses a different minute.
			r, _ := c.reachable.LoadAndDelete(id)
			time.Sleep(time.Minute)
			c.reachable.Store(id, r)
		}
		c.stop["c"]()
		c.want("shop-c", FineRange, 9, 1)
	})
}

func TestHistorySurvivesClusterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		time.Sleep(time.Minute)
		for _, stop := range c.stop {
			stop()
		}
		c.start("a")
		c.want("shop-c", FineRange, 3, 1)
	})
}

func TestHistorySurvivesReplacementOfEveryCollector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		time.Sleep(2 * CoarseStep)
		c.dir = t.TempDir()
		for _, id := range []string{"a", "b", "c"} {
			c.stop[id]()
			c.start(id)
			time.Sleep(FineStep)
		}
		c.want("shop-c", FineRange, 63, 1)
		c.want("shop-c", CoarseRange, 3, 1)
	})
}

func TestAppOutlivesInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t)
		time.Sleep(time.Minute)
		c.stop["c"]()
		st := c.state.Load().Clone()
		st.Machines.Delete("shop-c")
		c.state.Store(st)
		time.Sleep(time.Minute)
		c.want("shop-c", FineRange, 0, 0)
		c.want("shop", FineRange, 5, 3)
		c.want("shop", 2*FineStep, 1, 2)
	})
}
