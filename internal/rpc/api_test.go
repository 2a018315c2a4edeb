package rpc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
)

func TestMain(m *testing.M) {
	if slices.Contains(os.Args, machines.HelperCommand) {
		os.Exit(machines.RunHelper(context.Background(), os.Stdin, os.Stdout))
	}
	goleak.VerifyTestMain(m)
}

// fixture runs the API of server "a" against a real catalog. Each test simulates the agents and
// controllers itself.
type fixture struct {
	t        *testing.T
	etcd     *catalogtest.Etcd
	store    *catalog.Store
	view     *catalog.View
	env      *resource.Env
	local    *fakeLocal
	listener *httptest.Server

	cluster     argonv1connect.ClusterServiceClient
	servers     argonv1connect.ServerServiceClient
	images      argonv1connect.ImageServiceClient
	volumes     argonv1connect.VolumeServiceClient
	machines    argonv1connect.MachineServiceClient
	networks    argonv1connect.NetworkServiceClient
	client      *client.Client // only for the standard methods
	snaps       argonv1connect.SnapshotServiceClient
	checkpoints argonv1connect.CheckpointServiceClient
	events      argonv1connect.EventServiceClient
	apps        argonv1connect.AppServiceClient
	peer        peerv1connect.PeerServiceClient
}

// fakeLocal is a fake implementation of Local. The test sets the server components (resource.Env) that
// it returns.
type fakeLocal struct {
	mu    sync.Mutex
	env   *resource.Env
	peers Peers
	logs  string
	// first is the server that Init returns.
	first *argonv1.Server
}

func (l *fakeLocal) Env() *resource.Env {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.env
}

func (l *fakeLocal) Peers() Peers { return l.peers }

// setPeers sets how the server reaches other servers.
func (w *fixture) setPeers(peers Peers) {
	w.local.peers, w.env.Peers = peers, ForwardTo(peers, w.env.ServerID)
}

func (l *fakeLocal) Condition() (argonv1.ClusterState, string) {
	if l.Env() == nil {
		return argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED, ""
	}
	return argonv1.ClusterState_CLUSTER_STATE_READY, ""
}

func (l *fakeLocal) Init(context.Context, *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	return &argonv1.InitResponse{Server: l.first}, nil
}

func (l *fakeLocal) Join(context.Context, *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	return &argonv1.JoinResponse{}, nil
}

func (l *fakeLocal) Introduce(who resource.Caller, _ *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
	return &peerv1.IntroduceResponse{Self: &argonv1.ServerEndpoint{ServerId: who.ID}}, nil
}

func (l *fakeLocal) Meet(context.Context, []string) ([]*argonv1.ServerEndpoint, error) {
	return nil, errors.New("no server responded")
}

func (l *fakeLocal) Readdress(_ context.Context, address string) error {
	if address == "192.0.2.1" {
		return errors.New("not an address of this host")
	}
	return nil
}

func (l *fakeLocal) SetDataAddress(_ context.Context, address string) error {
	if address != "" {
		return errors.New("it is not on another link")
	}
	return nil
}

func (l *fakeLocal) Metrics() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "argon_guests 1") })
}

func (l *fakeLocal) Version() string { return "test" }
func (l *fakeLocal) LogDir() string  { return l.logs }

func newFixture(t *testing.T) *fixture {
	t.Helper()
	w := &fixture{t: t, local: &fakeLocal{}}
	var cli *clientv3.Client
	var err error
	w.etcd, cli = catalogtest.StartEtcd(t)
	if w.store, err = catalog.Create(t.Context(), cli, &argonv1.Cluster{Id: "C", Name: "test"}); err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	w.view = catalog.NewView(w.store, log)
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() { _ = w.view.Run(ctx) })
	t.Cleanup(func() { cancel(); done.Wait() })
	images, err := image.NewStore(image.Options{Dir: filepath.Join(t.TempDir(), "images")})
	if err != nil {
		t.Fatal(err)
	}
	w.env = &resource.Env{
		Hasher:   authn.NewHasher(),
		ServerID: "A", Store: w.store, View: w.view, Ledgers: placement.NewLedgers(w.view), Images: images,
		Members: fakeMembers{}, Volumes: &fakeVolumes{}, Consoles: fakeConsoles{}, Guests: &fakeGuests{}, Now: time.Now, Log: log,
		Lost:          func() map[string]time.Time { return nil },
		HasKeys:       func(context.Context, string) (bool, error) { return false, nil },
		HostResources: func(context.Context) ([]*peerv1.HostResource, error) { return nil, nil },
		History: &history.Recorder{
			ServerID: "A", State: w.view.State, Log: log,
			Peer: func(string) (peerv1connect.PeerServiceClient, error) { return nil, net.ErrClosed },
		},
	}
	for _, name := range []string{"a", "b"} {
		w.addServer(name)
	}
	w.must(w.view.Sync(t.Context()))
	w.local.env = w.env
	w.serve(ForSocket(New(w.local, log).Handler()))
	return w
}

func (w *fixture) addServer(name string) {
	w.t.Helper()
	id := map[string]string{"a": "A", "b": "B", "c": "C"}[name]
	s := &argonv1.Server{
		Meta: &argonv1.Meta{Id: id, Name: name}, Roles: record.AllRoles(), Address: "127.0.0.1", ApiPort: 7440, DataPort: 7441,
		Capacity: &argonv1.Resources{Cpus: 4, MemoryBytes: 8 << 30, DiskBytes: 100 << 30, LargestFileBytes: 16 << 40}, CertificateSerial: "1", Capabilities: []argonv1.Capability{record.CapNetworks},
	}
	w.must(w.store.Servers.Create(w.t.Context(), s))
	w.must(w.store.PutLease(w.t.Context(), 0, 0, &argonv1.Lease{ServerId: id, Since: timestamppb.Now()}))
}

func (w *fixture) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// serve starts a server for h and creates the clients.
func (w *fixture) serve(h http.Handler) {
	s := httptest.NewUnstartedServer(h)
	s.EnableHTTP2 = true
	s.StartTLS()
	w.t.Cleanup(s.Close)
	w.listener = s
	c := s.Client()
	w.cluster = argonv1connect.NewClusterServiceClient(c, s.URL)
	w.servers = argonv1connect.NewServerServiceClient(c, s.URL)
	w.images = argonv1connect.NewImageServiceClient(c, s.URL)
	w.volumes = argonv1connect.NewVolumeServiceClient(c, s.URL)
	w.machines = argonv1connect.NewMachineServiceClient(c, s.URL)
	w.networks = argonv1connect.NewNetworkServiceClient(c, s.URL)
	w.client = &client.Client{Resources: argonv1connect.NewResourceServiceClient(c, s.URL)}
	w.snaps = argonv1connect.NewSnapshotServiceClient(c, s.URL)
	w.checkpoints = argonv1connect.NewCheckpointServiceClient(c, s.URL)
	w.events = argonv1connect.NewEventServiceClient(c, s.URL)
	w.apps = argonv1connect.NewAppServiceClient(c, s.URL)
	w.peer = peerv1connect.NewPeerServiceClient(c, s.URL)
}

// agents starts a goroutine that simulates the agents and controllers on every catalog change. It
// creates and removes replicas, and removes machines.
func (w *fixture) agents() {
	ctx, cancel := context.WithCancel(context.Background())
	var done sync.WaitGroup
	done.Go(func() {
		for ctx.Err() == nil {
			changed := w.view.Changed()
			w.agentsPass(ctx, w.view.State())
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	})
	w.t.Cleanup(func() { cancel(); done.Wait() })
}

func (w *fixture) agentsPass(ctx context.Context, st *catalog.State) {
	for id, v := range st.Volumes.All() {
		_, _ = w.store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
			before := proto.CloneOf(v)
			reconcileVolume(v)
			if proto.Equal(before, v) {
				return catalog.ErrUnchanged
			}
			return nil
		})
		if v.GetRemoving() {
			_ = w.store.Volumes.Delete(ctx, v)
		}
	}
	for app := range st.Apps.Values() {
		if resource.IsDeleting(app) && len(slices.Collect(st.InstancesOf(app.GetMeta().GetId()))) == 0 {
			_ = w.store.Apps.Delete(ctx, app)
		}
	}
	for m := range st.Machines.Values() {
		if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
			_ = w.store.Machines.Delete(ctx, m)
		}
	}
}

// reconcileVolume applies a volume's desired state, as the primary and the agents would. It does
// not complete scrubs or detaches, in order to simulate that they are slow.
func reconcileVolume(v *catalogv1.Volume) {
	var all []uint32
	for _, r := range v.GetReplicas() {
		if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING {
			r.State, r.Based = resourcetest.InSync, v.GetBase() != nil
		}
		all = append(all, r.GetId())
	}
	for _, s := range v.GetSnapshots() {
		if s.GetState() == argonv1.SnapshotState_SNAPSHOT_STATE_CREATING {
			s.State, s.ReplicaIds = argonv1.SnapshotState_SNAPSHOT_STATE_READY, all
		}
	}
	v.SizeBytes = max(v.GetSizeBytes(), v.GetDesiredSizeBytes())
}

type fakeMembers struct{}

func (fakeMembers) Admit(context.Context, *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	return &argonv1.AdmitResponse{}, nil
}

func (fakeMembers) Renew(context.Context, *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	return &argonv1.RenewCertificateResponse{}, nil
}

func (fakeMembers) RotateCA(context.Context) (*argonv1.Cluster, error) {
	return &argonv1.Cluster{}, nil
}

func (fakeMembers) CreateToken(_ context.Context, servers uint32, ttl time.Duration, roles ...argonv1.Role) (string, *argonv1.Token, error) {
	return "argon1.x", &argonv1.Token{Roles: roles, Servers: servers, Expires: timestamppb.New(time.Now().Add(ttl))}, nil
}

func (fakeMembers) CheckToken(_ context.Context, token string) error {
	if token != "argon1.x" {
		return errors.New("token refused: it's not one")
	}
	return nil
}

func (fakeMembers) KeyPin() string { return "cGlu" }

func (fakeMembers) ListTokens(context.Context) ([]*argonv1.Token, error) { return nil, nil }
func (fakeMembers) DeleteToken(context.Context, string) error            { return catalog.ErrNotFound }

func (fakeMembers) SignClient(
	_ context.Context, req *argonv1.IssueClientCertificateRequest, _ time.Duration,
) (string, *argonv1.ClientCertificate, error) {
	return "PEM", &argonv1.ClientCertificate{Serial: catalog.NewID(), Client: req.GetName()}, nil
}

func (fakeMembers) Backup(_ context.Context, _ bool, send func([]byte) error) error {
	return send([]byte("catalog"))
}

func (fakeMembers) LeaderID(context.Context) string { return "A" }

func (fakeMembers) CatalogLoad(context.Context) (*argonv1.CatalogUsage, error) {
	return &argonv1.CatalogUsage{UsedBytes: 600, QuotaBytes: 1000, FileBytes: 700}, nil
}

type fakeVolumes struct {
	err    error
	closed chan struct{}
	facts  resource.ReplicaState
	found  []*argonv1.FoundReplica
	// disks and snapshots hold the contents of volumes and snapshots, by ID.
	disks     map[string]*fakeDisk
	snapshots map[string]fakeView
}

func (f *fakeVolumes) Connect(_ context.Context, volumeID string) (resource.Connection, error) {
	if f.err != nil {
		return nil, f.err
	}
	return fakeConnection{f.closed, f.disks[volumeID]}, nil
}

func (f *fakeVolumes) Report() (*peerv1.ListReplicasResponse, error) {
	return &peerv1.ListReplicasResponse{Replicas: f.found, Disks: []string{record.MainDisk}}, nil
}

func (f *fakeVolumes) Inspect(context.Context, *catalogv1.Volume, *argonv1.Replica) (resource.ReplicaState, error) {
	return f.facts, f.err
}

func (f *fakeVolumes) OpenExternalSnapshot(context.Context, *catalogv1.Volume, *argonv1.Snapshot, *argonv1.Snapshot) (resource.ExternalSnapshotView, error) {
	return nil, errors.ErrUnsupported
}

func (f *fakeVolumes) OpenSnapshot(volumeID string, _, snapshotID uint32) (resource.SnapshotView, error) {
	v, ok := f.snapshots[fmt.Sprint(volumeID, "/", snapshotID)]
	if !ok {
		return nil, os.ErrNotExist
	}
	return v, nil
}

type fakeConnection struct {
	closed chan struct{}
	disk   *fakeDisk
}

func (fakeConnection) URI() string             { return "nbd+unix:///v?socket=/x" }
func (c fakeConnection) Device() volume.Device { return c.disk }
func (fakeConnection) Done() <-chan struct{}   { return nil }
func (fakeConnection) Err() error              { return nil }
func (c fakeConnection) Close() {
	if c.closed != nil {
		close(c.closed)
	}
}

// fakeDisk is an in-memory device.
type fakeDisk struct {
	mu   sync.Mutex
	data []byte
	// fails is an error to inject. If it is set, the next requests still succeed, up to the count
	// in fakeDisk.after. All later requests return the error.
	fails error
	after int
}

func (d *fakeDisk) Size() int64 { return int64(len(d.data)) }

func (d *fakeDisk) Submit(r *volume.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.after--; d.fails != nil && d.after < 0 {
		r.Done(d.fails)
		return
	}
	switch r.Op {
	case volume.OpWrite:
		copy(d.data[r.Off:], r.Data)
	case volume.OpZero:
		clear(d.data[r.Off : r.Off+r.Len])
	}
	r.Done(nil)
}

// fakeView is a fake open snapshot. It treats every region with nonzero data as written.
type fakeView struct{ data, before []byte }

func (v fakeView) ReadAt(p []byte, off int64) error { copy(p, v.data[off:]); return nil }
func (fakeView) Close() error                       { return nil }

func (v fakeView) Changed(since uint64, off, n, grain int64, bits []byte) error {
	for at := off; at < off+n; at += grain {
		end := min(at+grain, off+n)
		if since == 0 && !allZero(v.data[at:end]) || since > 0 && !bytes.Equal(v.data[at:end], v.before[at:end]) {
			bits[(at-off)/grain/8] |= 1 << ((at - off) / grain % 8)
		}
	}
	return nil
}

func allZero(p []byte) bool { return bytes.Equal(p, make([]byte, len(p))) }

// fakeConsoles has one console, for machine "M". It prints "hello" and then echoes its input.
type fakeConsoles struct{}

func (fakeConsoles) Open(_ context.Context, machineID string) (io.ReadWriteCloser, error) {
	if machineID != "M" {
		return nil, os.ErrNotExist
	}
	r, w := io.Pipe()
	return &fakeConsole{PipeReader: r, w: w, first: bytes.NewReader([]byte("hello"))}, nil
}

// LastOutput returns the last output of machine "N".
func (fakeConsoles) LastOutput(machineID string) ([]byte, error) {
	if machineID != "N" {
		return nil, os.ErrNotExist
	}
	return []byte("bye"), nil
}

type fakeConsole struct {
	*io.PipeReader
	w     *io.PipeWriter
	first *bytes.Reader
}

func (c *fakeConsole) Read(p []byte) (int, error) {
	if c.first.Len() > 0 {
		return c.first.Read(p)
	}
	return c.PipeReader.Read(p)
}
func (c *fakeConsole) Write(p []byte) (int, error) { return c.w.Write(p) }

func call[Req, Res any](t *testing.T, f func(context.Context, *Req) (*Res, error), req *Req) (*Res, error) {
	return f(t.Context(), req)
}

// opened returns a new bidirectional stream. Opening does not wait for the server, so it fails only if
// the test has already canceled the context.
func opened[Stream any](stream Stream, err error) Stream {
	if err != nil {
		panic(err)
	}
	return stream
}

func TestUnconfigured(t *testing.T) {
	w := &fixture{t: t, local: &fakeLocal{}}
	w.serve(ForSocket(New(w.local, slog.New(slog.DiscardHandler)).Handler()))
	res, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	if err != nil || res.GetState() != argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED {
		t.Errorf("status: %v, %v", res, err)
	}
	const substr = "[CREATE cluster] [JOIN cluster]"
	_, err = client.List[*argonv1.Machine](t.Context(), w.client, "", nil)
	wantError(t, err, connect.CodeFailedPrecondition, substr)
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "v"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	wantError(t, err, connect.CodeFailedPrecondition, substr)
	stream := opened(w.images.ImportImage(t.Context()))
	_ = stream.Send(&argonv1.ImportImageRequest{})
	_, err = stream.Receive()
	wantError(t, err, connect.CodeFailedPrecondition, substr)
	_, err = call(t, w.cluster.Init, &argonv1.InitRequest{ClusterName: "x", ServerName: "Bad"})
	wantError(t, err, connect.CodeInvalidArgument, "server name")
	_, err = call(t, w.cluster.Init, &argonv1.InitRequest{ClusterName: "x", ServerName: "a"})
	wantError(t, err, 0, "")
}

func TestVolumes(t *testing.T) {
	w := newFixture(t)
	w.agents()
	res, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: 10 * resource.MiB}})
	if err != nil {
		t.Fatal(err)
	}
	if v := res.GetResource().GetVolume(); v.GetStatus().GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY || len(v.GetStatus().GetReplicas()) != 2 || len(res.GetWarnings()) > 0 {
		t.Errorf("got %v", res)
	}
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: 10 * resource.MiB}})
	wantError(t, err, connect.CodeAlreadyExists, "data")
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{SizeBytes: 10 * resource.MiB, Replicas: 4}})
	wantError(t, err, connect.CodeInvalidArgument, "invalid replica count 4")
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{Image: "none"}})
	wantError(t, err, connect.CodeNotFound, "none")
	thin, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "thin"}, Spec: &argonv1.VolumeSpec{SizeBytes: 1 << 40}})
	if err != nil || len(thin.GetWarnings()) != 1 || !strings.Contains(thin.GetWarnings()[0], "can grow to 1.0 TiB") {
		t.Errorf("volume larger than the disks: %v, %v", thin, err)
	}
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "large"}, Spec: &argonv1.VolumeSpec{SizeBytes: 17 << 40}})
	wantError(t, err, connect.CodeResourceExhausted, "file system")
	_, err = client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "thin", Spec: &argonv1.VolumeSpec{SizeBytes: 17 << 40}})
	wantError(t, err, connect.CodeFailedPrecondition, "file system")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "thin"})
	w.must(err)

	degraded, err := w.create(&argonv1.Volume{
		Meta: &argonv1.Meta{Name: "three"},
		Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB, Replicas: 3},
	})
	if err != nil || len(degraded.GetWarnings()) != 1 || degraded.GetResource().GetVolume().GetStatus().GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_DEGRADED {
		t.Errorf("with too few servers: %v, %v", degraded, err)
	}
	list, err := client.List[*argonv1.Volume](t.Context(), w.client, "", nil)
	if err != nil || len(list) != 2 || list[0].GetMeta().GetName() != "data" {
		t.Errorf("list: %v, %v", list, err)
	}
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "data"})
	wantError(t, err, 0, "")
	_, err = client.Get[*argonv1.Volume](t.Context(), w.client, "data")
	wantError(t, err, connect.CodeNotFound, "data")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "data"})
	wantError(t, err, connect.CodeNotFound, "data")
}

func TestConnect(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	fake := &fakeVolumes{closed: make(chan struct{})}
	w.env.Volumes = fake
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := w.volumes.ConnectVolume(ctx, &argonv1.ConnectVolumeRequest{Name: "data"})
	w.must(err)
	if !stream.Receive() || stream.Msg().GetUri() == "" {
		t.Fatalf("no URI: %v", stream.Err())
	}
	cancel()
	<-fake.closed // The connection is closed when its caller disconnects.

	fake.err = errors.New("volume data is attached on server b")
	stream, err = w.volumes.ConnectVolume(t.Context(), &argonv1.ConnectVolumeRequest{Name: "data"})
	w.must(err)
	stream.Receive()
	wantError(t, stream.Err(), connect.CodeFailedPrecondition, "attached on server b")
}

func TestPromote(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	fake := &fakeVolumes{facts: resource.ReplicaState{Incarnation: 9, Sealed: 41, Complete: true}}
	w.env.Volumes = fake
	res, err := call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "data", Server: "b", AcceptLoss: true})
	w.must(err)
	v := res.GetVolume()
	if v.GetStatus().GetEpoch() != 42 || v.GetStatus().GetAttachment() != nil {
		t.Errorf("epoch %d, attached %v", v.GetStatus().GetEpoch(), v.GetStatus().GetAttachment())
	}
	for _, r := range v.GetStatus().GetReplicas() {
		if want := r.GetServerId() == "B"; (r.GetState() == resourcetest.InSync) != want || want && r.GetIncarnation() != 9 {
			t.Errorf("replica %v", r)
		}
	}
	fake.facts.Complete = false
	_, err = call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "data", Server: "a", AcceptLoss: true})
	wantError(t, err, connect.CodeFailedPrecondition, "is incomplete")
	fake.err = errors.New("connection refused")
	_, err = call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "data", Server: "a", AcceptLoss: true})
	wantError(t, err, connect.CodeUnavailable, "connection refused")
}

// wantError checks that a handler error has the given code, a matching reason and a message that
// contains substr. A code of 0 expects no error.
func wantError(t *testing.T, err error, code connect.Code, substr string) {
	t.Helper()
	if opErr := (*resource.Error)(nil); errors.As(err, &opErr) { // The error did not pass through a handler.
		err = toConnect(opErr)
	}
	if reason := client.DetailOf(err).GetReason(); code != 0 && errcode.FromReason(reason) != code {
		t.Errorf("%v: unexpected reason %v", err, reason)
	}
	wantCode(t, err, code, substr)
}

func wantCode(t *testing.T, err error, code connect.Code, substr string) {
	t.Helper()
	if code == 0 {
		if err != nil {
			t.Errorf("got %v", err)
		}
		return
	}
	var coded *connect.Error
	if !errors.As(err, &coded) || coded.Code() != code || !strings.Contains(resourcetest.Describe(coded), substr) {
		t.Errorf("got %v, want %v with %q", resourcetest.Describe(err), code, substr)
		return
	}
	if strings.Contains(coded.Message(), "\n") {
		t.Errorf("message has more than one line: %q", coded.Message())
	}
}
