package mirror_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/pace"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/storetest"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// allowAll is the replica.Authorizer of tests that have no catalog.
func allowAll(_ context.Context, g wire.Greeting) (replica.Access, error) {
	return replica.Access{Epoch: g.Epoch, ReadWrite: true}, nil
}

// attachedTo returns the record of volume "v". Without a server the volume is detached.
func attachedTo(serverID string, epoch uint64) *catalogv1.Volume {
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: "v"}, Epoch: epoch}
	if serverID != "" {
		v.Attachment = &argonv1.Attachment{ServerId: serverID}
	}
	return v
}

// guardedReplica is a test replica on a server whose cache of the catalog can be out of date.
type guardedReplica struct {
	t             *testing.T
	store         *mirror.Store
	replica       *replica.Replica
	view, catalog *storetest.Records
}

func newGuardedReplica(t *testing.T, view, catalog *catalogv1.Volume) *guardedReplica {
	t.Helper()
	replicas, err := replica.Open(replica.Options{FS: layer.OS{}, Dir: t.TempDir(), ClusterID: "c", BootID: "b", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = replicas.Close() })
	if _, err := replicas.Create(replica.CreateSpec{VolumeID: "v", ReplicaID: 1, Size: testSize}); err != nil {
		t.Fatal(err)
	}
	g := &guardedReplica{t: t, view: storetest.NewRecords(), catalog: storetest.NewRecords()}
	if g.replica, err = replicas.Get("v", 1); err != nil {
		t.Fatal(err)
	}
	g.view.Put(view)
	g.catalog.Put(catalog)
	g.store = &mirror.Store{Replicas: replicas, View: g.view, Catalog: g.catalog}
	return g
}

// connect opens a connection as the peer.
func (g *guardedReplica) connect(peer mirror.Peer) net.Conn {
	ours, theirs := net.Pipe()
	var serving sync.WaitGroup
	serving.Go(func() { _ = g.store.Serve(context.Background(), theirs, peer) })
	g.t.Cleanup(func() { _ = ours.Close(); serving.Wait() })
	return ours
}

func request(nc net.Conn, h wire.Header, payload []byte) (wire.Header, error) {
	h.Payload = uint32(len(payload))
	buf := make([]byte, wire.HeaderSize)
	h.Put(buf)
	if _, err := nc.Write(append(buf, payload...)); err != nil {
		return h, err
	}
	h, err := wire.ReadHeader(nc, buf)
	if err != nil {
		return h, err
	}
	text := make([]byte, h.Payload)
	if _, err := io.ReadFull(nc, text); err != nil || h.Status == wire.OK {
		return h, err
	}
	return h, h.Err(text)
}

// hello seals the replica, or joins an existing session if session is not 0. It returns the session
// ID.
func hello(nc net.Conn, epoch, session uint64) (uint64, error) {
	h, err := request(nc, wire.Header{Verb: wire.Hello, Base: session}, wire.Greeting{ClusterID: "c", VolumeID: "v", ReplicaID: 1, Epoch: epoch}.Marshal())
	return h.Base, err
}

func canRead(nc net.Conn) bool {
	_, err := request(nc, wire.Header{Verb: wire.Read, Len: 512}, nil)
	return err == nil
}

func TestReplicaAccess(t *testing.T) {
	a, b, voter := mirror.Peer{ServerID: "a"}, mirror.Peer{ServerID: "b"}, mirror.Peer{ServerID: "voter", MayInspect: true}
	for _, tt := range []struct {
		name          string
		view, catalog *catalogv1.Volume
		sealed        uint64 // epoch in which the replica is sealed before the peer connects
		peer          mirror.Peer
		epoch         uint64
		hello, data   bool
	}{
		{"primary", attachedTo("a", 5), attachedTo("a", 5), 1, a, 5, true, true},
		{"new primary, view lags", attachedTo("a", 5), attachedTo("b", 6), 5, b, 6, true, true},
		{"another server", attachedTo("a", 5), attachedTo("a", 5), 1, b, 5, false, false},
		{"another server, next epoch", attachedTo("a", 5), attachedTo("a", 5), 1, b, 6, false, false},
		{"detached volume", attachedTo("", 5), attachedTo("", 5), 1, a, 5, false, false},
		{"former primary", attachedTo("b", 6), attachedTo("b", 6), 5, a, 5, false, false},
		{"primary, future epoch", attachedTo("a", 5), attachedTo("a", 5), 1, a, 6, false, false},
		{"absurd epoch in the record", attachedTo("a", math.MaxUint64), attachedTo("a", math.MaxUint64), 1, a, math.MaxUint64, false, false},
		{"inspection", attachedTo("a", 5), attachedTo("a", 5), 1, voter, 5, true, false},
		{"inspection, future epoch", attachedTo("a", 5), attachedTo("a", 5), 1, voter, 1000, false, false},
		{"inspection after a catalog restore", attachedTo("", 5), attachedTo("", 5), 9, voter, 9, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			g := newGuardedReplica(t, tt.view, tt.catalog)
			if _, _, err := g.replica.Seal(tt.sealed, "s"); err != nil {
				t.Fatal(err)
			}
			nc := g.connect(tt.peer)
			if _, err := hello(nc, tt.epoch, 0); (err == nil) != tt.hello {
				t.Errorf("hello: error %v, want success = %v", err, tt.hello)
			}
			if got := canRead(nc); got != tt.data {
				t.Errorf("read succeeded = %v, want %v", got, tt.data)
			}
			want := tt.sealed
			if tt.hello {
				want = tt.epoch
			}
			if got := g.replica.Info().SealedEpoch; got != want {
				t.Errorf("sealed epoch = %d, want %d", got, want)
			}
		})
	}
}

func TestOnlyThePrimaryJoinsItsSession(t *testing.T) {
	g := newGuardedReplica(t, attachedTo("a", 5), attachedTo("a", 5))
	session, err := hello(g.connect(mirror.Peer{ServerID: "a"}), 5, 0)
	if err != nil {
		t.Fatal(err)
	}
	for peer, want := range map[mirror.Peer]bool{{ServerID: "a"}: true, {ServerID: "b"}: false, {ServerID: "voter", MayInspect: true}: false} {
		nc := g.connect(peer)
		_, err := hello(nc, 5, session)
		if got := canRead(nc); got != want {
			t.Errorf("%+v: read succeeded = %v, want %v (hello: %v)", peer, got, want, err)
		}
	}
}

func TestFormerPrimaryLearnsTheNewEpoch(t *testing.T) {
	g := newGuardedReplica(t, attachedTo("b", 6), attachedTo("b", 6))
	_, err := hello(g.connect(mirror.Peer{ServerID: "a"}), 5, 0)
	if sealed := (*wire.SealedError)(nil); !errors.As(err, &sealed) || sealed.Epoch != 6 {
		t.Errorf("hello = %v, want sealed in epoch 6", err)
	}
}

// stalledCatalog calls onRead, and never answers.
type stalledCatalog struct {
	mirror.Catalog
	onRead func()
}

func (c stalledCatalog) GetVolume(ctx context.Context, _ string) (*catalogv1.Volume, error) {
	c.onRead()
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestViewAdmitsThePrimaryWhileTheCatalogStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuardedReplica(t, attachedTo("a", 5), attachedTo("b", 6))
		g.store.Catalog = stalledCatalog{onRead: func() { g.view.Put(attachedTo("b", 6)) }}
		start := time.Now() // synctest's clock advances only while every goroutine is blocked
		if _, err := hello(g.connect(mirror.Peer{ServerID: "b"}), 6, 0); err != nil || time.Since(start) > 0 {
			t.Errorf("hello = %v after %v, want success without waiting for the catalog", err, time.Since(start))
		}
	})
}

func TestConnectionEndsWithTheAttachment(t *testing.T) {
	for name, next := range map[string]*catalogv1.Volume{"released": attachedTo("", 6), "attached elsewhere": attachedTo("a", 7)} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGuardedReplica(t, attachedTo("", 5), attachedTo("b", 6))
				nc := g.connect(mirror.Peer{ServerID: "b"})
				if _, err := hello(nc, 6, 0); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
				if !canRead(nc) {
					t.Fatal("a lagging view ended the primary's connection")
				}
				g.view.Put(next)
				synctest.Wait()
				if !canRead(nc) {
					t.Fatal("the primary had no time to close its session")
				}
				time.Sleep(time.Minute)
				if canRead(nc) {
					t.Error("the former primary can still read")
				}
			})
		})
	}
}

func TestPromoteRefusesAnAbsurdEpoch(t *testing.T) {
	v := attachedTo("", 5)
	v.Replicas = []*argonv1.Replica{{Id: 1}}
	if err := mirror.Promote(v, mirror.Member{ID: 1}, math.MaxUint64, time.Now()); err == nil {
		t.Errorf("promoted into epoch %d", v.GetEpoch())
	}
}

// A confined primary (one without Peer.MayInspect) must not be able to grow a replica beyond the
// size in the volume's record. Otherwise it could fill a voter's disk and memory.
func TestConfinedPrimaryCannotOutgrowTheRecord(t *testing.T) {
	for _, tt := range []struct {
		name   string
		verb   wire.Verb
		wanted uint64 // desired size in the catalog, which the view has not seen
		grows  bool
	}{
		{"resize", wire.Resize, 0, false},
		{"resync", wire.BeginSync, 0, false},
		{"resize beyond the request", wire.Resize, 2 * testSize, false},
		{"requested resize", wire.Resize, 4 * testSize, true},
		{"resync after a requested resize", wire.BeginSync, 4 * testSize, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			seen, current := attachedTo("a", 5), attachedTo("a", 5)
			seen.SizeBytes, current.SizeBytes, current.DesiredSizeBytes = testSize, testSize, tt.wanted
			nc := newGuardedReplica(t, seen, current).connect(mirror.Peer{ServerID: "a"})
			if _, err := hello(nc, 5, 0); err != nil {
				t.Fatal(err)
			}
			_, growErr := request(nc, wire.Header{Verb: tt.verb, Len: 4 * testSize}, nil)
			_, writeErr := request(nc, wire.Header{Verb: wire.Write, Off: 3 * testSize, Len: 512, Generation: 1}, make([]byte, 512))
			if (growErr == nil) != tt.grows || (writeErr == nil) != tt.grows {
				t.Errorf("grow: %v; write beyond the old size: %v; want success = %v", growErr, writeErr, tt.grows)
			}
		})
	}
}

// No quota would count such a snapshot, and no maintenance would delete it.
func TestConfinedPrimaryCannotTakeUnrequestedSnapshots(t *testing.T) {
	seen, current := attachedTo("a", 5), attachedTo("a", 5)
	current.NextSnapshotId = 2
	nc := newGuardedReplica(t, seen, current).connect(mirror.Peer{ServerID: "a"})
	if _, err := hello(nc, 5, 0); err != nil {
		t.Fatal(err)
	}
	for id, allowed := range map[uint32]bool{1: true, 2: false} {
		if _, err := request(nc, wire.Header{Verb: wire.Snapshot, Snapshot: id, Generation: 1}, nil); (err == nil) != allowed {
			t.Errorf("snapshot %d: got %v", id, err)
		}
	}
}

// Connections that wait for the rest of a request stand for busy ones here.
func TestRequestsOfAConfinedPrimaryTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuardedReplica(t, attachedTo("a", 5), attachedTo("a", 5))
		var session uint64
		connect := func() net.Conn {
			nc := g.connect(mirror.Peer{ServerID: "a"})
			var err error
			if session, err = hello(nc, 5, session); err != nil {
				t.Fatal(err)
			}
			return nc
		}
		head := make([]byte, wire.HeaderSize)
		wire.Header{Verb: wire.Write, Len: 512, Payload: 512}.Put(head)
		for range pace.Concurrency {
			_, _ = connect().Write(head)
		}
		synctest.Wait()
		began := time.Now()
		if _, err := request(connect(), wire.Header{Verb: wire.Ping}, nil); err != nil || time.Since(began) == 0 {
			t.Errorf("a ping waited for %v: %v", time.Since(began), err)
		}
	})
}
