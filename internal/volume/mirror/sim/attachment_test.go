package sim

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/storetest"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// The simulation drives the core with its own code (primary.go). This file checks the same
// guarantees against the real attachment, links and replica server, with simulated disks and with
// pipes for the network. A seed determines which events happen, but not their timing.
//
// These tests run in real time. In a testing/synctest bubble the clock would not advance, because a
// connection's workers block on a mutex while they wait for their turn to read.

var realSeeds = flag.Int("real-seeds", 6, "number of seeds that TestAttachment runs")

func TestAttachment(t *testing.T) {
	for seed := range uint64(*realSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			if err := newRealtimeFixture(t, seed, replica.Hooks{}).runWithFaults(); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestAttachmentOnBrokenReplicas checks that the consistency checker also detects violations when
// it observes a real Attachment. The replicas in this test acknowledge writes without applying
// them.
func TestAttachmentOnBrokenReplicas(t *testing.T) {
	for seed := range uint64(20) {
		if err := newRealtimeFixture(t, seed, replica.Hooks{AckBeforeWrite: true}).runWithFaults(); err != nil {
			return
		}
	}
	t.Error("checker did not detect replicas that acknowledge writes without applying them")
}

// TestRollIntervalFollowsClusterSize checks that a volume starts new generations less often as its
// cluster grows, even if the volume stays attached throughout.
func TestRollIntervalFollowsClusterSize(t *testing.T) {
	w := newRealtimeFixture(t, 1, replica.Hooks{})
	var every atomic.Int64
	every.Store(int64(time.Millisecond))
	w.every = func() time.Duration { return time.Duration(every.Load()) }
	a := w.attach(w.hosts[0])
	defer a.Abandon()
	writes := func(n int) {
		for range n {
			done := make(chan error, 1)
			a.Submit(&volume.Request{Op: volume.OpWrite, Len: volume.SectorSize, Data: fill(1, 1), Done: func(err error) { done <- err }})
			w.must(<-done)
			time.Sleep(time.Millisecond)
		}
	}
	generation := func() uint64 { return w.records.Volume(volumeID).GetGeneration() }
	for first := generation(); generation() < first+3; {
		writes(1)
	}
	every.Store(int64(time.Hour))
	before := generation()
	writes(1000)
	// Allow one new generation, because it may already have been due when the interval changed.
	// Only later generations use the new interval.
	if more := generation() - before; more > 1 {
		t.Errorf("generation advanced %d times with an interval of an hour, want at most 1", more)
	}
}

// The wire protocol supports only regions of wire.Grain bytes. To span several regions with few
// sectors, the tests use only the first sectors of each region.
const (
	sectorsPerRegion = 4
	regions          = 4
	realSectors      = regions * sectorsPerRegion
	realSize         = regions * wire.Grain
)

// offset returns the byte offset of a sector.
func offset(sector int) int64 {
	return int64(sector/sectorsPerRegion)*wire.Grain + int64(sector%sectorsPerRegion)*volume.SectorSize
}

// host is a server with one replica.
type host struct {
	*realtimeFixture
	name  string
	fs    *simfs.FS
	boot  int
	store *replica.Store
	// lost is the replica's incarnation at the last power failure.
	lost uint64

	mu      sync.Mutex
	conns   []net.Conn
	serving sync.WaitGroup
}

// realtimeFixture is a volume with three replicas and its clients, which run the production code in
// real time.
type realtimeFixture struct {
	*testing.T
	rng     *rand.Rand
	hooks   replica.Hooks
	records *storetest.Records
	hosts   []*host
	primary int // primary is the number of the current attachment.
	// The every field is a function that returns the current interval between new generations. If
	// the field is nil, the constant rollEvery is used.
	every func() time.Duration

	mu      sync.Mutex
	checker *Checker
	values  value
}

func newRealtimeFixture(t *testing.T, seed uint64, hooks replica.Hooks) *realtimeFixture {
	w := &realtimeFixture{T: t, rng: rand.New(rand.NewPCG(seed, 0)), hooks: hooks, records: storetest.NewRecords(), checker: NewChecker(realSectors)}
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: volumeID, Name: "v"}, SizeBytes: realSize, DesiredReplicas: 3, NextReplicaId: 4}
	for n := range uint32(3) {
		h := &host{realtimeFixture: w, name: fmt.Sprintf("s%d", n+1), fs: simfs.New(rand.New(rand.NewPCG(seed, uint64(n+1))))}
		w.hosts = append(w.hosts, h)
		h.start()
		info, err := h.store.Create(replica.CreateSpec{VolumeID: volumeID, ReplicaID: n + 1, Size: realSize})
		w.must(err)
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: n + 1, ServerId: h.name, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, Incarnation: info.Incarnation,
		})
	}
	w.records.Put(v)
	return w
}

func (w *realtimeFixture) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (h *host) start() {
	h.boot++
	store, err := replica.Open(replica.Options{
		FS: h.fs, Dir: "/volumes", ClusterID: clusterID, BootID: fmt.Sprint(h.name, h.boot),
		Log: slog.New(slog.DiscardHandler), Hooks: h.hooks,
	})
	h.must(err)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.store = store
}

// cut closes all connections to the host.
func (h *host) cut() {
	h.mu.Lock()
	conns := h.conns
	h.conns = nil
	h.mu.Unlock()
	for _, c := range conns {
		_ = c.Close()
	}
}

// crash cuts the host's power and restores it after the given time.
func (h *host) crash(off time.Duration) {
	h.lost = h.replica().GetIncarnation()
	h.mu.Lock()
	h.store = nil
	h.mu.Unlock()
	h.cut()
	h.serving.Wait()
	h.fs.Crash()
	time.Sleep(off)
	h.start()
}

// replica returns the entry for the host's replica in the volume's record.
func (h *host) replica() *argonv1.Replica {
	for _, r := range h.records.Volume(volumeID).GetReplicas() {
		if r.GetServerId() == h.name {
			return r
		}
	}
	return nil
}

var errOff = errors.New("the server is off")

// dialer dials replicas from one host.
type dialer struct{ from *host }

// Dial implements mirror.Dialer.
func (d dialer) Dial(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, epoch uint64) (mirror.Link, wire.Info, error) {
	h := d.from.hosts[r.GetId()-1]
	h.mu.Lock()
	store := h.store
	if store == nil {
		h.mu.Unlock()
		return nil, wire.Info{}, errOff
	}
	if h == d.from {
		defer h.mu.Unlock()
		own, err := store.Get(volumeID, r.GetId())
		if err != nil {
			return nil, wire.Info{}, err
		}
		session, info, err := own.Seal(epoch, "s")
		if err != nil {
			return nil, info, err
		}
		return mirror.NewLocalLink(session), info, nil
	}
	near, far := net.Pipe()
	h.conns = append(h.conns, far)
	h.serving.Go(func() { _ = replica.Serve(context.Background(), far, store, allowAll) })
	h.mu.Unlock()
	remote := &mirror.Remote{Connect: func(context.Context) (net.Conn, error) { return near, nil }}
	return remote.Link(ctx, wire.Greeting{ClusterID: clusterID, VolumeID: volumeID, ReplicaID: r.GetId(), Epoch: epoch})
}

// attach attaches the volume on a host.
func (w *realtimeFixture) attach(at *host) *mirror.Attachment {
	config := mirror.DefaultConfig()
	config.RollEvery = rollEvery
	a, err := mirror.Attach(w.Context(), mirror.Options{
		VolumeID: volumeID, Primary: volume.Primary{ServerID: at.name}, Epoch: w.records.Volume(volumeID).GetEpoch(),
		Catalog: w.records, View: w.records, Dialer: dialer{at}, Config: config, RollEvery: w.every, Log: slog.New(slog.DiscardHandler),
	})
	w.must(err)
	<-a.Ready()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.primary > 0 {
		w.checker.PrimaryOver(w.primary)
	}
	w.primary++
	return a
}

// use reads and writes until the attachment ends or stop is closed.
func (w *realtimeFixture) use(a *mirror.Attachment, primary int, rng *rand.Rand, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-time.After(time.Duration(rng.IntN(int(20 * time.Millisecond)))):
		}
		if err := w.operate(a, primary, rng); err != nil {
			return
		}
	}
}

// operate performs one random operation on the volume and records its result.
func (w *realtimeFixture) operate(a *mirror.Attachment, primary int, rng *rand.Rand) error {
	first := rng.IntN(realSectors)
	n := 1 + rng.IntN(sectorsPerRegion-first%sectorsPerRegion)
	r := &volume.Request{Off: offset(first), Len: int64(n) * volume.SectorSize}
	w.mu.Lock()
	var id opID
	switch p := rng.Float64(); {
	case p < 0.5:
		w.values++
		r.Op, r.Data, r.FUA = volume.OpWrite, fill(w.values, n), rng.IntN(8) == 0
		id = w.checker.Write(primary, first, n, w.values, r.FUA)
	case p < 0.9:
		r.Op, r.Data = volume.OpRead, make([]byte, r.Len)
		id = w.checker.Read(primary, first, n)
	default:
		r.Op, r.Off, r.Len = volume.OpFlush, 0, 0
		id = w.checker.Flush(primary)
	}
	w.mu.Unlock()
	done := make(chan error, 1)
	r.Done = func(err error) { done <- err }
	a.Submit(r)
	if err := <-done; err != nil {
		return err
	}
	var got []value
	for off := 0; r.Op == volume.OpRead && off < len(r.Data); off += volume.SectorSize {
		v, err := valueOf(r.Data[off : off+volume.SectorSize])
		if err != nil {
			w.Error(err)
		}
		got = append(got, v)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.checker.Answered(id, got)
	return nil
}

// runWithFaults uses the volume while hosts fail, and returns the checker's verdict.
func (w *realtimeFixture) runWithFaults() error {
	for range 4 {
		at := w.hosts[w.rng.IntN(3)]
		a := w.attach(at)
		stop := make(chan struct{})
		var clients sync.WaitGroup
		for range depth {
			rng := rand.New(rand.NewPCG(w.rng.Uint64(), 0))
			clients.Go(func() { w.use(a, w.primary, rng, stop) })
		}
		for range 3 {
			w.fail(at)
		}
		if w.rng.IntN(2) == 0 {
			close(stop)
			clients.Wait()
			w.must(a.Detach(w.Context()))
			continue
		}
		a.Abandon() // The primary's host loses power.
		clients.Wait()
		at.crash(0)
	}
	for _, h := range w.hosts {
		h.cut()
		h.serving.Wait()
	}
	_, err := w.checker.Check()
	return err
}

// fail injects a fault on a host other than the primary. It waits for all replicas to be in sync
// before and after the fault, so that overlapping faults cannot lose an acknowledged write.
func (w *realtimeFixture) fail(primary *host) {
	w.waitForAllInSync()
	time.Sleep(time.Duration(w.rng.IntN(int(200 * time.Millisecond))))
	h := w.hosts[w.rng.IntN(3)]
	switch {
	case h == primary:
	case w.rng.IntN(2) == 0:
		h.cut()
	default:
		h.crash(time.Duration(w.rng.IntN(int(time.Second))))
	}
	w.waitForAllInSync()
}

// waitForAllInSync waits until every replica is in sync. A crashed replica stays recorded as in
// sync until the primary notices, so waitForAllInSync also waits for its incarnation to change.
func (w *realtimeFixture) waitForAllInSync() {
	for range 1000 {
		whole := true
		for _, h := range w.hosts {
			r := h.replica()
			whole = whole && r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC && r.GetIncarnation() != h.lost
		}
		if whole {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	w.Fatalf("a replica did not resync: %v", w.records.Volume(volumeID))
}

// allowAll is the replica.Authorizer of tests that have no catalog.
func allowAll(_ context.Context, g wire.Greeting) (replica.Access, error) {
	return replica.Access{Epoch: g.Epoch, ReadWrite: true}, nil
}
