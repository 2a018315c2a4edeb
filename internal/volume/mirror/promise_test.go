package mirror_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/storetest"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// threeServers has the servers "a", "b" and "c", each with an in-sync replica of volume "v".
type threeServers struct {
	*testing.T
	records  *storetest.Records
	replicas map[string]*replica.Store
	stores   map[string]*mirror.Store
	// uptime is the replicas' clock, which only the test advances.
	uptime  atomic.Int64
	serving sync.WaitGroup
}

func newThreeServers(t *testing.T) *threeServers {
	c := &threeServers{T: t, records: storetest.NewRecords(), replicas: map[string]*replica.Store{}, stores: map[string]*mirror.Store{}}
	t.Cleanup(c.serving.Wait)
	log := slog.New(slog.DiscardHandler)
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: "v", Name: "v"}, SizeBytes: 1 << 20, DesiredReplicas: 3}
	for i, id := range []string{"a", "b", "c"} {
		replicas, err := replica.Open(replica.Options{
			FS: simfs.New(nil), Dir: "/volumes", ClusterID: "c", BootID: "b", Log: log,
			Promises: &replica.PromiseOptions{
				FS: simfs.New(nil), Dir: "/", Now: func() time.Duration { return time.Duration(c.uptime.Load()) }, Limit: func() time.Duration { return time.Second },
			},
		})
		c.must(err)
		info, err := replicas.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: uint32(i + 1), Size: 1 << 20})
		c.must(err)
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: id, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, Incarnation: info.Incarnation})
		c.replicas[id] = replicas
		c.stores[id] = &mirror.Store{ServerID: id, ClusterID: "c", Replicas: replicas, Catalog: c.records, View: c.records, Connect: c.connectFrom(id), Log: log}
	}
	c.records.Put(v)
	return c
}

func (c *threeServers) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *threeServers) connectFrom(from string) func(context.Context, string, string) (net.Conn, error) {
	return func(_ context.Context, to, protocol string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		c.serving.Go(func() {
			if protocol == wire.PromiseProtocol {
				_ = c.stores[to].ServePromises(c.Context(), theirs, from)
			} else {
				_ = c.stores[to].Serve(c.Context(), theirs, mirror.Peer{ServerID: from})
			}
		})
		return ours, nil
	}
}

func (c *threeServers) attach(at string) *mirror.Attachment {
	a, err := c.stores[at].Attach(c.Context(), volume.AttachRequest{VolumeID: "v", Epoch: c.records.Volume("v").GetEpoch()})
	c.must(err)
	c.Cleanup(a.Abandon)
	return a.(*mirror.Attachment)
}

// promise retries until the replicas that were slow to connect have been sealed.
func (c *threeServers) promise(a *mirror.Attachment, d time.Duration) {
	c.Helper()
	ctx, cancel := context.WithTimeout(c.Context(), testWait)
	defer cancel()
	for err := a.Promise(ctx, d); err != nil; err = a.Promise(ctx, d) {
		if ctx.Err() != nil {
			c.Fatal(err)
		}
	}
}

func TestPromiseDelaysTakeover(t *testing.T) {
	const d = 20 * time.Millisecond
	c := newThreeServers(t)
	// Server "a" never learns of the takeover from the catalog.
	stale := storetest.NewRecords()
	stale.Put(c.records.Volume("v"))
	c.stores["a"].View = stale
	old := c.attach("a")
	<-old.Ready()
	c.promise(old, d)
	if err := old.Promise(t.Context(), 2*time.Second); err == nil {
		t.Error("replicas promised for longer than their limit")
	}

	c.replicas["c"].Suspend() // ends the session, as a hung disk does
	c.promise(old, d)
	c.replicas["c"].Resume()

	next := c.attach("b")
	for err := error(nil); !errors.As(err, new(*wire.SealedError)) && !errors.Is(err, volume.ErrDeposed); {
		if err = old.Promise(t.Context(), d); next.Status().GetCondition() != argonv1.VolumeCondition_VOLUME_CONDITION_WAITING {
			t.Fatalf("the new primary stopped waiting during a promise: %v", next.Status())
		}
	}
	for _, r := range record.InSyncSet(c.records.Volume("v")) {
		if got := c.replicas[r.GetServerId()].List()[0].SealedEpoch; got != old.Epoch() {
			t.Errorf("replica %d was sealed in epoch %d during a promise", r.GetId(), got)
		}
	}
	c.uptime.Add(int64(d))
	<-next.Ready()
	c.must(next.Err())
	if err := old.Promise(t.Context(), d); err == nil {
		t.Error("deposed primary got promises")
	}
}

// A new attachment must learn of its predecessor's promises, to keep other replicas out of the
// in-sync set until they expire.
func TestSealReportsPromise(t *testing.T) {
	c := newThreeServers(t)
	a := c.attach("a")
	<-a.Ready()
	c.promise(a, time.Second)
	a.Abandon()
	v := c.records.Volume("v")
	for _, r := range record.InSyncSet(v) {
		link, info, err := c.stores["a"].Dial(t.Context(), v, r, v.GetEpoch())
		c.must(err)
		link.Close(false)
		if info.Promised != time.Second {
			t.Errorf("replica %d reported a promise of %v, want 1s", r.GetId(), info.Promised)
		}
	}
}

// viewWithoutLeases is a view in which every server's lease has expired.
type viewWithoutLeases struct{ mirror.View }

func (viewWithoutLeases) ServerAlive(string) bool { return false }

func TestNoPromiseToLostServer(t *testing.T) {
	c := newThreeServers(t)
	c.stores["b"].View = viewWithoutLeases{c.records}
	a := c.attach("a")
	<-a.Ready()
	ctx, cancel := context.WithTimeout(t.Context(), testWait)
	defer cancel()
	// Other refusals are possible until all replicas have been sealed.
	for {
		err := a.Promise(ctx, time.Millisecond)
		if err == nil || ctx.Err() != nil {
			t.Fatalf("Promise = %v, want a refusal by the server that sees no lease", err)
		}
		if strings.Contains(err.Error(), "no promise to server a") {
			return
		}
	}
}
