package mirror_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// These tests use local links for all replicas, because a replica's connection handler blocks on a
// mutex, which stops the clock of a synctest bubble.

var errOutage = errors.New("unreachable")

// outages is the network and the catalog of an attachment.
type outages struct {
	*threeServers
	mirror.Catalog
	catalogDown atomic.Bool

	mu sync.Mutex
	// cut is closed while the links are down, and restored while they are up.
	cut, restored chan struct{}
}

func (o *outages) UpdateVolume(ctx context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	if o.catalogDown.Load() {
		return nil, errOutage
	}
	return o.Catalog.UpdateVolume(ctx, id, change)
}

func (o *outages) links() (cut, restored chan struct{}) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.cut, o.restored
}

func (o *outages) cutLinks() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.restored = make(chan struct{})
	close(o.cut)
}

func (o *outages) restoreLinks() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.cut = make(chan struct{})
	close(o.restored)
}

// cuttableLink is a link that breaks when cut is closed.
type cuttableLink struct {
	mirror.Link
	cut chan struct{}
}

func (l cuttableLink) Done() <-chan struct{} { return l.cut }

// Dial waits for an unreachable server, as Remote does. Only server "a" has a local replica.
func (o *outages) Dial(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, epoch uint64) (mirror.Link, wire.Info, error) {
	store := o.stores[r.GetServerId()]
	if r.GetServerId() == "a" && v.GetAttachment().GetServerId() == "a" {
		return store.Dial(ctx, v, r, epoch)
	}
	_, restored := o.links()
	select {
	case <-restored:
	case <-ctx.Done():
		return nil, wire.Info{}, errOutage
	}
	cut, _ := o.links()
	link, info, err := store.Dial(ctx, v, r, epoch)
	return cuttableLink{link, cut}, info, err
}

func attachWithOutages(t *testing.T, serverID string) (*outages, *mirror.Attachment) {
	c := newThreeServers(t)
	o := &outages{threeServers: c, Catalog: c.records, restored: make(chan struct{})}
	o.restoreLinks()
	a, err := mirror.Attach(t.Context(), mirror.Options{
		VolumeID: "v", Primary: volume.Primary{ServerID: serverID}, Catalog: o, View: c.records, Dialer: o,
		Config: mirror.DefaultConfig(), Log: slog.New(slog.DiscardHandler),
	})
	c.must(err)
	t.Cleanup(a.Abandon)
	<-a.Ready()
	return o, a
}

func sector(fill byte) []byte { return bytes.Repeat([]byte{fill}, volume.SectorSize) }

func submit(a *mirror.Attachment, op volume.Op, off int64, data []byte) <-chan error {
	done := make(chan error, 1)
	a.Submit(&volume.Request{Op: op, Off: off, Len: int64(len(data)), Data: data, Done: func(err error) { done <- err }})
	return done
}

// await checks that a request succeeds within the given simulated time.
func (o *outages) await(done <-chan error, limit time.Duration) {
	o.Helper()
	select {
	case err := <-done:
		o.must(err)
	case <-time.After(limit):
		o.Fatalf("request did not complete within %v", limit)
	}
}

func TestServesWithoutCatalog(t *testing.T) {
	for _, retire := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			o, a := attachWithOutages(t, "a")
			o.catalogDown.Store(true)
			if retire { // the primary starts to remove a replica just after the catalog has failed
				v := o.records.Volume("v")
				v.DesiredReplicas, v.Replicas[2].Retiring = 2, true
				o.records.Put(v)
				synctest.Wait()
				o.await(submit(a, volume.OpWrite, 0, sector(0)), 1200*time.Millisecond)
			}
			for i := range 60 {
				o.await(submit(a, volume.OpWrite, 0, sector(byte(i))), time.Millisecond)
				o.await(submit(a, volume.OpFlush, 0, nil), time.Millisecond)
				o.await(submit(a, volume.OpRead, 0, sector(0)), time.Millisecond)
				time.Sleep(5 * time.Second)
			}
			o.catalogDown.Store(false)
			time.Sleep(5 * time.Second)
			if v := o.records.Volume("v"); len(record.InSyncSet(v)) != int(v.GetDesiredReplicas()) {
				t.Errorf("replicas after the outage: %v", v.GetReplicas())
			}
		})
	}
}

func TestCutOffForTenMinutes(t *testing.T) {
	for _, tt := range []struct {
		name, primary string
		// links and catalog select what returns.
		links, catalog bool
	}{
		{"everything returns", "a", true, true},
		{"only the replicas return", "a", true, false},
		{"only the catalog returns", "a", false, true},
		{"no local replica", "d", true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o, a := attachWithOutages(t, tt.primary)
				o.await(submit(a, volume.OpWrite, 0, sector(1)), time.Millisecond)
				o.catalogDown.Store(true)
				o.cutLinks()
				synctest.Wait()
				blocked := submit(a, volume.OpWrite, volume.SectorSize, sector(2))
				select {
				case err := <-blocked:
					t.Fatalf("write completed during the outage: %v", err)
				case <-time.After(10 * time.Minute):
				}
				if o.catalogDown.Store(!tt.catalog); tt.links {
					o.restoreLinks()
				}
				o.await(blocked, 500*time.Millisecond)
				got := make([]byte, 2*volume.SectorSize)
				o.await(submit(a, volume.OpRead, 0, got), time.Millisecond)
				if !bytes.Equal(got, append(sector(1), sector(2)...)) {
					t.Error("an acknowledged write was lost")
				}
			})
		})
	}
}
