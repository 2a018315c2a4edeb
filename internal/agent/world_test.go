package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/agent/replica"
	"github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
	device "github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

// This file implements a test cluster. It uses a real etcd, controller and agents, and hosts with
// simulated guests, disks and volumes. Volumes take epochs and change their in-sync sets by the
// rules of package mirror.

const gib = 1 << 30

// testCluster is a cluster of simulated hosts that share a real catalog.
type testCluster struct {
	// startPanics makes the hypervisors panic when they start a guest.
	startPanics atomic.Bool

	t       *testing.T
	catalog *agenttest.Catalog
	cli     *clientv3.Client
	store   *catalog.Store
	view    *catalog.View
	hosts   map[string]*host

	mu        sync.Mutex
	primaries map[string]*fakeAttachment       // by volume
	content   map[string]*volumetest.MemDevice // by volume; holds checkpoint memory
	// rolledBack holds the snapshot to which each volume was last rolled back.
	rolledBack map[string]uint32
	// atInstant, if set, is called while a guest is paused for a group snapshot. If lateDisks is
	// set, the group's snapshots are left pending instead of being marked ready.
	atInstant func(context.Context) error
	lateDisks bool
	// atWake, if set, is called after a guest has been restored from its saved memory.
	atWake func(*fake.Guest)
	// transfer, if set, is called at each step of a migration.
	transfer func(ctx context.Context, step string) error
	census   fake.Census
	// startLimit is the Options.StartLimit for each agent that the test starts after setting this
	// field.
	startLimit int
	// pauseTimeout is the Options.PauseTimeout for those agents, and clockOffset is added to their clocks.
	pauseTimeout, clockOffset time.Duration
}

// newEmptyTestCluster returns a cluster with a catalog but no hosts or controller.
func newEmptyTestCluster(t *testing.T) *testCluster {
	t.Helper()
	c := agenttest.NewCatalog(t)
	return &testCluster{
		t: t, catalog: c, cli: c.Client, store: c.Store, view: c.View,
		hosts: map[string]*host{}, primaries: map[string]*fakeAttachment{}, content: map[string]*volumetest.MemDevice{}, rolledBack: map[string]uint32{},
	}
}

func newTestCluster(t *testing.T, servers ...string) *testCluster {
	t.Helper()
	w := newEmptyTestCluster(t)
	for _, s := range servers {
		w.join(s)
	}
	observer := w.settledObserver()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = controller.Run(ctx, controller.Options{
			ServerID: "leader", Store: w.store, Observer: observer, Tick: 50 * time.Millisecond, Log: agenttest.Logger(),
		})
	})
	t.Cleanup(func() {
		for _, h := range w.hosts {
			h.kill()
		}
		cancel()
		wg.Wait()
	})
	return w
}

// settledObserver returns a controller.Observer that first saw the current servers an hour ago. The
// observer therefore does not treat those servers as newly started.
func (w *testCluster) settledObserver() *controller.Observer {
	w.t.Helper()
	if err := w.view.Sync(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
	ago := time.Hour
	observer := controller.NewObserver(w.view, func() time.Time { return time.Now().Add(-ago) })
	observer.Refresh()
	ago = 0
	return observer
}

// join adds a server with 10 CPUs, 20 GiB of memory and 100 GiB of disk.
func (w *testCluster) join(name string) {
	w.t.Helper()
	err := w.store.Servers.Create(w.t.Context(), &argonv1.Server{
		Meta: &argonv1.Meta{Id: name, Name: name, Created: timestamppb.Now()}, Roles: record.AllRoles(),
		Capacity: &argonv1.Resources{Cpus: 10, MemoryBytes: 20 * gib, DiskBytes: 100 * gib},
	})
	if err != nil {
		w.t.Fatal(err)
	}
	h := &host{cluster: w, id: name, tick: 20 * time.Millisecond, replicas: map[string][]uint32{}, images: map[string]bool{}}
	h.hypervisor.Census = &w.census
	w.hosts[name] = h
	h.start()
}

// create creates machine m with one volume v the way the API does.
func (w *testCluster) create(replicas uint32, on ...string) {
	w.t.Helper()
	v := &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "v", Name: "v"}, SizeBytes: gib, DesiredReplicas: replicas, NextReplicaId: uint32(len(on) + 1),
	}
	for i, s := range on {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: uint32(i + 1), ServerId: s, State: argonv1.ReplicaState_REPLICA_STATE_CREATING,
		})
	}
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m", Name: "m"}, Spec: &argonv1.MachineSpec{Cpus: 1, MemoryBytes: gib, VolumeIds: []string{"v"}, Acceleration: argonv1.Acceleration_ACCELERATION_UNSPECIFIED},
		Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
	}
	if err := w.store.Txn().Create(v).Create(m).Commit(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

// setDesired sets the machine's desired state.
func (w *testCluster) setDesired(wanted argonv1.DesiredState) {
	w.t.Helper()
	w.updateMachine(func(m *catalogv1.Machine) { m.Run.Desired = wanted })
}

// until waits until the catalog satisfies ok.
func (w *testCluster) until(what string, ok func(*catalog.State) bool) *catalog.State {
	w.t.Helper()
	return w.catalog.Until(what, ok)
}

// waitRunning waits until the machine is running in an epoch greater than the given one.
func (w *testCluster) waitRunning(after uint64) *catalogv1.Machine {
	w.t.Helper()
	return w.until("running", func(st *catalog.State) bool {
		s := st.Machines.Get("m").GetStatus()
		return s.GetState() == stateRunning && s.GetEpoch() > after && s.GetEpoch() == st.Machines.Get("m").GetAssignment().GetEpoch()
	}).Machines.Get("m")
}

// guests returns the number of guests on all hosts.
func (w *testCluster) guests() int {
	n := 0
	for _, h := range w.hosts {
		n += len(h.hypervisor.Guests())
	}
	return n
}

// stopAndDetach stops the machine and waits until its volume is detached.
func (w *testCluster) stopAndDetach() {
	w.t.Helper()
	w.setDesired(wantStopped)
	w.until("stopped and detached", func(st *catalog.State) bool {
		return st.Machines.Get("m").GetAssignment().GetServerId() == "" && st.Volumes.Get("v").GetAttachment() == nil
	})
}

// awaitMachineEvent waits for an event about the machine.
func (w *testCluster) awaitMachineEvent(reason string) {
	w.t.Helper()
	w.awaitEvent("machine", "m", reason)
}

// awaitEvent waits for an event and returns its message.
func (w *testCluster) awaitEvent(kind, name, reason string) (message string) {
	w.t.Helper()
	return w.catalog.AwaitEvent(kind, name, reason)
}

// host is a simulated server. It holds both the state that outlives a daemon, such as disks and
// guests, and the running daemon's state.
type host struct {
	// passes counts the agent's reconcile passes.
	passes  atomic.Int64
	cluster *testCluster
	id      string

	mu       sync.Mutex
	replicas map[string][]uint32
	contents map[string]*contents
	images   map[string]bool
	used     uint64 // used disk space in bytes, out of 50 GiB
	// badDisk is the reason why the disk is unusable. leftovers lists the replicas to delete once
	// it recovers.
	badDisk   string
	leftovers []replica.Leftover
	// attachFails is the error that the next attach returns, and attachTakes is how long an attach
	// takes.
	attachFails error
	attachTakes time.Duration

	hypervisor fake.Hypervisor
	plain      bool          // the hypervisor has no optional capabilities
	tick       time.Duration // reconcile interval of daemons that are started from now on
	agent      *Agent
	lease      clientv3.LeaseID
	crashed    *atomic.Bool // the daemon was killed and must have no further effect
	stop       context.CancelFunc
	done       chan struct{}
}

// start starts the daemon, with a new lease if it has none.
func (h *host) start() {
	w := h.cluster
	ctx, cancel := context.WithCancel(context.Background())
	if h.lease == clientv3.NoLease {
		grant, err := w.cli.Grant(ctx, 600)
		if err != nil {
			w.t.Fatal(err)
		}
		h.lease = grant.ID
		if err := w.store.PutLease(ctx, h.lease, 0, &argonv1.Lease{ServerId: h.id, Ttl: durationpb.New(3 * time.Second)}); err != nil {
			w.t.Fatal(err)
		}
	}
	h.crashed = &atomic.Bool{}
	view := catalog.NewView(w.store, agenttest.Logger())
	var runs hypervisor.Hypervisor = hostHypervisor{&h.hypervisor, w}
	if h.plain {
		runs = fake.Plain{Hypervisor: runs}
	}
	var wg sync.WaitGroup
	serving, stopServing := context.WithCancel(context.Background())
	store := w.confinedStore(serving, &wg, h.id)
	offset := w.clockOffset
	h.agent = New(Options{
		Now: func() time.Time { return time.Now().Add(offset) }, PauseTimeout: w.pauseTimeout,
		ServerID: h.id, Store: store, View: view, Gate: &fakeGate{view: view, id: h.id},
		Volumes: &fakeVolumes{host: h, store: store, crashed: h.crashed}, Replicas: (*fakeReplicas)(h), Space: (*fakeSpace)(h), Images: (*fakeImages)(h),
		Ports: fakePorts{}, Networks: fakeNetworks{h}, Dirs: fakeDirs{}, Seeds: fakeSeeds{}, Hypervisors: hypervisor.NewRegistry(runs), Transport: fakeTransport{h}, Tick: h.tick, StartLimit: w.startLimit,
		Passed: func(time.Duration) { h.passes.Add(1) }, Log: agenttest.Logger().With("server", h.id),
	})
	h.stop, h.done = cancel, make(chan struct{})
	go func() {
		defer close(h.done)
		wg.Go(func() { _ = view.Run(ctx) })
		_ = h.agent.Run(ctx)
		stopServing()
		wg.Wait()
	}()
}

// stopDaemon stops the daemon gracefully. Its guests keep running.
func (h *host) stopDaemon() {
	h.stop()
	<-h.done
	if twice := h.hypervisor.OverlappingStarts(); len(twice) > 0 {
		h.cluster.t.Errorf("server %s started %v while another guest of the machine existed", h.id, twice)
	}
}

// crash kills the daemon. Its guests keep running.
func (h *host) crash() {
	h.crashed.Store(true)
	h.stopDaemon()
}

// kill kills all of the server's processes at once and revokes its lease.
func (h *host) kill() {
	h.crash()
	h.hypervisor.KillAll()
	if h.lease != clientv3.NoLease {
		if _, err := h.cluster.cli.Revoke(context.Background(), h.lease); err != nil {
			h.cluster.t.Error(err)
		}
		h.lease = clientv3.NoLease
	}
}

// catchUp waits until the host's own catalog view has caught up with the test cluster's view.
func (h *host) catchUp() {
	h.cluster.t.Helper()
	if err := h.agent.View.WaitFor(h.cluster.t.Context(), h.cluster.view.State().Revision); err != nil {
		h.cluster.t.Fatal(err)
	}
}

// guest returns the host's only guest, or nil if it has none.
func (h *host) guest() *fake.Guest {
	if all := h.hypervisor.Guests(); len(all) > 0 {
		return all[0]
	}
	return nil
}

// hostHypervisor is a fake hypervisor that calls the test cluster's atWake hook after restoring a
// guest.
type hostHypervisor struct {
	*fake.Hypervisor
	cluster *testCluster
}

func (m hostHypervisor) Start(ctx context.Context, spec hypervisor.Spec) (hypervisor.Guest, error) {
	if m.cluster.startPanics.Load() {
		panic("injected")
	}
	return m.Hypervisor.Start(ctx, spec)
}

func (m hostHypervisor) Restore(ctx context.Context, spec hypervisor.Spec, memory io.Reader) (hypervisor.Guest, error) {
	g, err := m.Hypervisor.Restore(ctx, spec, memory)
	if err == nil && m.cluster.atWake != nil {
		m.cluster.atWake(g.(*fake.Guest))
	}
	return g, err
}

// fakeGate allows a server to start workloads while the catalog view shows that server's lease.
type fakeGate struct {
	view *catalog.View
	id   string
}

func (g *fakeGate) Allowed(int64) bool {
	st := g.view.State()
	return st != nil && st.Leases.Get(g.id) != nil
}

type fakePorts struct{}

func (fakePorts) Open(_ context.Context, m *catalogv1.Machine, _ string) ([]hypervisor.Port, error) {
	var ports []hypervisor.Port
	for _, p := range m.GetSpec().GetPorts() {
		ports = append(ports, hypervisor.Port{HostAddress: "127.0.0.1", HostPort: 1, GuestPort: int(p.GetGuestPort())})
	}
	return ports, nil
}

func (fakePorts) Close(string) {}

type fakeSeeds struct{}

func (fakeSeeds) Write(_ context.Context, dir string, m *catalogv1.Machine) (string, error) {
	return filepath.Join(dir, m.GetMeta().GetName()), nil
}

type fakeDirs struct{}

func (fakeDirs) Make(id string) (string, error) { return "/nowhere/" + id, nil }

func (fakeDirs) Remove(string, string) {}

func (fakeDirs) Scan([]string) []string { return nil }

func (fakeDirs) Forget(string) {}

// fakeReplicas simulates the replicas on a host's disk.
type fakeReplicas host

func (r *fakeReplicas) List() map[string][]uint32 {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := map[string][]uint32{}
	for v, ids := range r.replicas {
		list[v] = slices.Clone(ids)
	}
	return list
}

func (r *fakeReplicas) Create(req device.ReplicaSpec) (device.CreateResult, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if id := req.Base.GetImageId(); id != "" && !r.images[id] {
		return device.CreateResult{}, fmt.Errorf("image %s not found", id)
	}
	if req.Base != nil {
		r.content(req.VolumeID, req.ReplicaID).base = 5
	}
	if !slices.Contains(r.replicas[req.VolumeID], req.ReplicaID) {
		r.replicas[req.VolumeID] = append(r.replicas[req.VolumeID], req.ReplicaID)
	}
	if req.Behind || req.Base == nil {
		return device.CreateResult{Incarnation: 1}, nil
	}
	return device.CreateResult{Incarnation: 1, EqualBefore: mirror.FirstGeneration}, nil
}

func (r *fakeReplicas) Remove(volumeID string, id uint32) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.replicas[volumeID] = slices.DeleteFunc(r.replicas[volumeID], func(x uint32) bool { return x == id })
	if len(r.replicas[volumeID]) == 0 {
		delete(r.replicas, volumeID)
	}
	return nil
}

func (r *fakeReplicas) Disk(string, uint32) string { return record.MainDisk }

func (r *fakeReplicas) MarkLeftover(l replica.Leftover) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Contains(r.leftovers, l) {
		r.leftovers = append(r.leftovers, l)
	}
	return nil
}

func (r *fakeReplicas) Leftovers() ([]replica.Leftover, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.leftovers), nil
}

func (r *fakeReplicas) RemoveLeftover(l replica.Leftover) error {
	if err := r.Remove(l.VolumeID, l.ReplicaID); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leftovers = slices.DeleteFunc(r.leftovers, func(o replica.Leftover) bool { return o == l })
	return nil
}

// contents describes a simulated replica. Its base field counts the Flatten calls that remain until
// the replica no longer needs its base. Its toCompact field counts the Compact calls that remain
// until the space of its deleted snapshots is reclaimed.
type contents struct {
	inUse     uint32 // a snapshot that cannot be deleted
	base      int
	snapshots []uint32
	toCompact int
}

func (r *fakeReplicas) content(volumeID string, id uint32) *contents {
	key := fmt.Sprint(volumeID, "/", id)
	if r.contents == nil {
		r.contents = map[string]*contents{}
	}
	if r.contents[key] == nil {
		r.contents[key] = &contents{}
	}
	return r.contents[key]
}

func (r *fakeReplicas) Inspect(volumeID string, id uint32) (device.ReplicaInfo, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.content(volumeID, id)
	return device.ReplicaInfo{Based: c.base > 0, Snapshots: slices.Clone(c.snapshots), Compactable: c.toCompact > 0}, nil
}

func (r *fakeReplicas) DeleteSnapshot(volumeID string, id, snapshot uint32) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.content(volumeID, id)
	if snapshot == c.inUse {
		return fmt.Errorf("snapshot %d is in use", snapshot)
	}
	c.snapshots = slices.DeleteFunc(c.snapshots, func(s uint32) bool { return s == snapshot })
	c.toCompact += 3
	return nil
}

func (r *fakeReplicas) Compact(_ context.Context, volumeID string, id uint32) (bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.content(volumeID, id)
	c.toCompact = max(0, c.toCompact-1)
	return c.toCompact > 0, nil
}

func (r *fakeReplicas) Flatten(_ context.Context, volumeID string, id uint32) (bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.content(volumeID, id)
	c.base = max(0, c.base-1)
	return c.base > 0, nil
}

// fakeSpace simulates a host's disk.
type fakeSpace host

func (s *fakeSpace) Measure() (*argonv1.Usage, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &argonv1.Usage{FreeBytes: 50*gib - s.used, TotalBytes: 100 * gib, ReserveBytes: gib, Disks: []*argonv1.DiskUsage{{Name: "main", FreeBytes: 50*gib - s.used, TotalBytes: 100 * gib}}}, nil
}

func (s *fakeSpace) Retire(string, bool) error { return nil }

func (s *fakeSpace) Disks() []*argonv1.Disk {
	s.mu.Lock()
	defer s.mu.Unlock()
	return []*argonv1.Disk{{Path: "/volumes", Problem: s.badDisk, Hardware: "/dev/sdc, serial ZA1234, slot 07"}}
}

// fakeImages simulates the images on a host's disk.
type fakeImages host

func (i *fakeImages) List(context.Context) ([]string, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	var ids []string
	for id := range i.images {
		ids = append(ids, id)
	}
	return ids, nil
}

func (i *fakeImages) Has(_ context.Context, id string) (bool, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.images[id], nil
}

func (*fakeImages) Suspect(string) bool { return false }

func (*fakeImages) Repair(context.Context, *catalogv1.Image, []*argonv1.Server) error { return nil }

func (*fakeImages) Unpack(context.Context, string, func(int64)) error { return nil }

func (*fakeImages) RemoveTree(context.Context, string) error { return nil }

func (i *fakeImages) Fetch(_ context.Context, image *catalogv1.Image, from []*argonv1.Server, _ func(copied, checked int64)) error {
	source := i.cluster.hosts[from[0].GetMeta().GetId()]
	source.mu.Lock()
	has := source.images[image.GetMeta().GetId()]
	source.mu.Unlock()
	if !has {
		return errors.New("image not found on the source")
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.images[image.GetMeta().GetId()] = true
	return nil
}

func (i *fakeImages) Remove(_ context.Context, id string) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	delete(i.images, id)
	return nil
}

// contentOf returns a volume's data, which is shared by all servers.
func (w *testCluster) contentOf(v *catalogv1.Volume) *volumetest.MemDevice {
	w.mu.Lock()
	defer w.mu.Unlock()
	id := v.GetMeta().GetId()
	if w.content[id] == nil {
		w.content[id] = volumetest.New(8<<20, 1)
		w.t.Cleanup(func() { _ = w.content[id].Close() })
	}
	return w.content[id]
}

// fakeVolumes attaches volumes by the rules of package mirror, without replicating data. An
// out-of-sync replica rejoins the in-sync set as soon as its server is alive.
type fakeVolumes struct {
	store      *catalog.Store
	host       *host
	crashed    *atomic.Bool
	holdDetach atomic.Pointer[held]
	// holdAfterDetach blocks Detach after the attachment has ended.
	holdAfterDetach atomic.Pointer[held]
}

// held blocks an operation until the test releases it.
type held struct{ began, release chan struct{} }

func (f *fakeVolumes) Attach(ctx context.Context, req volume.AttachRequest) (volume.Attachment, error) {
	w := f.host.cluster
	f.host.mu.Lock()
	fails, takes := f.host.attachFails, f.host.attachTakes
	f.host.attachFails = nil
	f.host.mu.Unlock()
	if fails != nil {
		return nil, fails
	}
	select {
	case <-time.After(takes):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	v, err := f.store.Volumes.Update(ctx, req.VolumeID, func(v *catalogv1.Volume) error {
		if v.GetEpoch() != req.Epoch {
			return fmt.Errorf("epoch %d, not %d: %w", v.GetEpoch(), req.Epoch, reconcile.ErrStale)
		}
		_, err := mirror.Take(v, device.Primary{ServerID: f.host.id, MachineID: req.MachineID}, time.Now())
		return err
	})
	if err != nil {
		return nil, err
	}
	a := &fakeAttachment{
		MemDevice: w.contentOf(v), volumes: f, id: req.VolumeID, epoch: v.GetEpoch(), ready: make(chan struct{}), done: make(chan struct{}), stopped: make(chan struct{}),
	}
	var loop context.Context
	loop, a.cancel = context.WithCancel(context.Background())
	go a.serve(loop)
	// Two servers can get here in either order. As with real replicas, the higher epoch wins.
	w.mu.Lock()
	deposed := a
	if old := w.primaries[a.id]; old == nil || old.epoch < a.epoch {
		deposed, w.primaries[a.id] = old, a
	}
	w.mu.Unlock()
	if deposed != nil {
		deposed.end(device.ErrDeposed)
	}
	return a, nil
}

// JoinSnapshot implements Volumes. It takes all snapshots of the group at once.
func (f *fakeVolumes) JoinSnapshot(ctx context.Context, group string, _ int, stop func(context.Context) error) error {
	if err := stop(ctx); err != nil {
		return err
	}
	if at := f.host.cluster.atInstant; at != nil {
		if err := at(ctx); err != nil {
			return err
		}
	}
	w := f.host.cluster
	if w.lateDisks {
		return nil
	}
	for id := range w.view.State().Volumes.All() {
		_, err := f.store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
			err := catalog.ErrUnchanged
			for _, s := range v.GetSnapshots() {
				if s.GetGroup() == group {
					s.State, err = argonv1.SnapshotState_SNAPSHOT_STATE_READY, nil
					for _, r := range v.GetReplicas() {
						s.ReplicaIds = append(s.ReplicaIds, r.GetId())
					}
				}
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// StandBy implements Volumes.
func (f *fakeVolumes) StandBy(_ context.Context, volumeID, _ string, _ int64) (volume.Attachment, error) {
	ready := make(chan struct{})
	close(ready)
	return &fakeStandby{id: volumeID, ready: ready, done: make(chan struct{})}, nil
}

// fakeStandby is a standby attachment, which provides only the volume's socket.
type fakeStandby struct {
	id          string
	ready, done chan struct{}
	once        sync.Once
}

func (s *fakeStandby) Disk() hypervisor.Disk {
	return hypervisor.Disk{Socket: "/nowhere/" + s.id, Export: s.id}
}

func (s *fakeStandby) Ready() <-chan struct{} { return s.ready }

func (s *fakeStandby) Done() <-chan struct{} { return s.done }

func (s *fakeStandby) Err() error { return nil }

func (s *fakeStandby) Device() device.Device { return nil }

func (s *fakeStandby) Status() *argonv1.PrimaryStatus { return &argonv1.PrimaryStatus{} }

func (s *fakeStandby) Abandon() { s.once.Do(func() { close(s.done) }) }

func (s *fakeStandby) Detach(context.Context) error { s.Abandon(); return nil }

// fakeTransport connects to the guests of other hosts.
type fakeTransport struct{ host *host }

func (c fakeTransport) Open(_ context.Context, serverID, guestID string) (net.Conn, error) {
	w := c.host.cluster
	for _, g := range w.hosts[serverID].hypervisor.Guests() {
		if s, _ := g.Status(context.Background()); g.ID() == guestID && s.State == hypervisor.Receiving {
			w.mu.Lock()
			defer w.mu.Unlock()
			return &fake.MigrationConn{To: g, At: w.onTransferStep}, nil
		}
	}
	return nil, errors.New("no guest is waiting on the target")
}

// onTransferStep calls the transfer hook, if any, for a migration step.
func (w *testCluster) onTransferStep(ctx context.Context, step string) error {
	w.mu.Lock()
	f := w.transfer
	w.mu.Unlock()
	if f == nil {
		return nil
	}
	return f(ctx, step)
}

type fakeAttachment struct {
	*volumetest.MemDevice // the volume's data

	volumes *fakeVolumes
	id      string
	epoch   uint64
	ready   chan struct{}
	done    chan struct{}
	stopped chan struct{} // closed when serve has returned
	cancel  context.CancelFunc
	once    sync.Once

	mu   sync.Mutex
	err  error
	full bool
}

func (a *fakeAttachment) Disk() hypervisor.Disk {
	return hypervisor.Disk{Socket: "/nowhere/" + a.id + ".nbd", Export: a.id}
}

func (a *fakeAttachment) Device() device.Device { return nil }

func (a *fakeAttachment) Ready() <-chan struct{} { return a.ready }

func (a *fakeAttachment) Done() <-chan struct{} { return a.done }

func (a *fakeAttachment) Err() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.err
}

func (a *fakeAttachment) end(err error) {
	a.once.Do(func() {
		a.mu.Lock()
		a.err = err
		a.mu.Unlock()
		a.cancel()
		<-a.stopped
		close(a.done)
	})
}

// serve keeps the in-sync set equal to the replicas on live servers.
func (a *fakeAttachment) serve(ctx context.Context) {
	defer close(a.stopped)
	close(a.ready)
	w := a.volumes.host.cluster
	for {
		changed := w.view.Changed()
		if !a.volumes.crashed.Load() {
			_ = a.propose(ctx, false)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (a *fakeAttachment) propose(ctx context.Context, release bool) error {
	w := a.volumes.host.cluster
	_, err := a.volumes.store.Volumes.Update(ctx, a.id, func(v *catalogv1.Volume) error {
		var set []mirror.Member
		same, stay := true, 0
		for _, r := range v.GetReplicas() {
			if record.InSync(r) && !r.GetRetiring() && w.view.State().Leases.Get(r.GetServerId()) != nil {
				stay++
			}
		}
		for _, r := range v.GetReplicas() {
			made := r.GetState() == argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC && !r.GetRetiring() ||
				record.InSync(r) && (!r.GetRetiring() || stay < int(v.GetDesiredReplicas()))
			if lives := w.view.State().Leases.Get(r.GetServerId()) != nil; made && lives {
				set = append(set, mirror.Member{ID: r.GetId(), Incarnation: 1})
				same = same && record.InSync(r)
			} else if record.InSync(r) {
				same = false
			}
		}
		if (same && !release && v.GetRollbackTo() == 0) || len(set) == 0 {
			return catalog.ErrUnchanged
		}
		if v.GetRollbackTo() != 0 {
			w.mu.Lock()
			w.rolledBack[a.id] = v.GetRollbackTo()
			w.mu.Unlock()
		}
		v.RollbackTo = 0
		return mirror.Apply(v, mirror.Proposal{Epoch: a.epoch, InSync: set, Release: release, Clean: release}, time.Now())
	})
	return err
}

func (a *fakeAttachment) Detach(ctx context.Context) error {
	if a.volumes.crashed.Load() {
		a.Abandon()
		return nil
	}
	if hold := a.volumes.holdDetach.Load(); hold != nil {
		hold.began <- struct{}{}
		<-hold.release
	}
	err := a.propose(ctx, true)
	a.end(err)
	if hold := a.volumes.holdAfterDetach.Load(); hold != nil {
		hold.began <- struct{}{}
		<-hold.release
	}
	return err
}

func (a *fakeAttachment) Abandon() { a.end(mirror.ErrAbandoned) }

func (a *fakeAttachment) Status() *argonv1.PrimaryStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.full {
		return &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_FULL, Detail: "a replica's disk is full"}
	}
	return &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
}

func (a *fakeAttachment) setFull(full bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.full = full
}

// untilHosts is like untilAgents, but holds the host's lock. The function ok must not call the agent, because a pass takes
// that lock while it holds the agent's.
func (w *testCluster) untilHosts(what string, ok func(*host) bool) {
	w.t.Helper()
	w.untilAgents(what, func(h *host) bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return ok(h)
	})
}

// untilAgents waits until ok is true for every host. It checks again after each pass of the host's
// agent.
func (w *testCluster) untilAgents(what string, ok func(*host) bool) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
	defer cancel()
	for _, h := range w.hosts {
		for {
			passed := h.agent.jobs.Passed()
			if ok(h) {
				break
			}
			select {
			case <-passed:
			case <-ctx.Done():
				w.t.Fatalf("server %s: timed out waiting for: %s", h.id, what)
			}
		}
	}
}

func (*fakeReplicas) Recompute(string, uint32) (bool, error) { return false, nil }
