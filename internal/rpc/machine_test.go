package rpc

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/servers"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// disk returns a raw disk image that can be imported.
func disk(size int) []byte {
	d := make([]byte, size)
	d[510], d[511], d[1000] = 0x55, 0xaa, 1
	return d
}

// importImage uploads an image in chunks and returns the imported image.
func (w *fixture) importImage(header *argonv1.ImportImageRequest_Header, data []byte) (*catalogv1.Image, error) {
	w.t.Helper()
	stream := opened(w.images.ImportImage(w.t.Context()))
	_ = stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}})
	for piece := range chunks(data, 100_000) {
		if stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Data{Data: piece}}) != nil {
			break // Receive returns the error
		}
	}
	_ = stream.CloseRequest()
	defer stream.CloseResponse()
	for {
		res, err := stream.Receive()
		if err != nil {
			return nil, err
		}
		if res.GetImage() != nil {
			return w.store.Images.Get(w.t.Context(), res.GetImage().GetMeta().GetId())
		}
	}
}

func chunks(data []byte, n int) func(func([]byte) bool) {
	return func(yield func([]byte) bool) {
		for len(data) > 0 {
			k := min(n, len(data))
			if !yield(data[:k]) {
				return
			}
			data = data[k:]
		}
	}
}

func TestImages(t *testing.T) {
	w := newFixture(t)
	image, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian", Source: "debian.raw"}, disk(2*resource.MiB))
	w.must(err)
	if image.GetSizeBytes() != 2*resource.MiB || image.GetSourceFormat() != "raw" || len(image.GetSha256()) != 64 ||
		len(image.GetCopies()) != 1 || image.GetCopies()[0].GetServerId() != "A" || !image.GetCopies()[0].GetReady() {
		t.Errorf("got %v", image)
	}
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(resource.MiB))
	wantError(t, err, connect.CodeAlreadyExists, "debian")
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "../x"}, disk(resource.MiB))
	wantError(t, err, connect.CodeInvalidArgument, "image name")
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "x"}, []byte("what"))
	wantError(t, err, connect.CodeInvalidArgument, "nor a raw disk")
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "x", Sha256: "12"}, disk(resource.MiB))
	wantError(t, err, connect.CodeInvalidArgument, "64 hex")
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "x", Url: "http://localhost/"}, nil)
	wantError(t, err, connect.CodeInvalidArgument, "https")

	id := image.GetMeta().GetId()
	stream, err := w.as(serverB).peer.FetchImage(t.Context(), &peerv1.FetchImageRequest{Id: id})
	w.must(err)
	got := make([]byte, 2*resource.MiB)
	for stream.Receive() {
		copy(got[stream.Msg().GetOffset():], stream.Msg().GetData())
	}
	if stream.Err() != nil || !bytes.Equal(got, disk(2*resource.MiB)) {
		t.Errorf("fetched image differs from the imported one; stream error: %v", stream.Err())
	}

	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "image", Name: "debian"})
	w.must(err)
	list, err := client.List[*argonv1.Image](t.Context(), w.client, "", nil)
	if err != nil || len(list) != 0 {
		t.Errorf("ListImages after removal = %v, %v; want none", list, err)
	}
}

func TestImageInUse(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{Image: "debian"}})
	w.must(err)
	w.agents()
	_, err = w.env.Await(t.Context(), func(st *catalog.State) bool {
		v, _ := resource.ByName(&st.Volumes, "web")
		return volumes.ReplicasSettled(st, v)
	})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "image", Name: "debian"})
	wantError(t, err, connect.CodeFailedPrecondition, "volume web is based on image debian")

	res, err := w.remove(&argonv1.DeleteResourceRequest{Kind: "image", Name: "debian", Flatten: true})
	w.must(err)
	view, err := client.Get[*argonv1.Volume](t.Context(), w.client, "web")
	w.must(err)
	if len(res.GetWaitsFor()) != 1 || !view.GetStatus().GetFlattening() || len(view.GetStatus().GetActivity()) != 2 {
		t.Errorf("flatten: waiting for %v, volume %v", res.GetWaitsFor(), view)
	}
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{Image: "debian"}})
	wantError(t, err, connect.CodeFailedPrecondition, "being removed")

	// Simulate that the agents have finished flattening the volume, and that the leader has
	// recorded the result.
	_, err = w.store.Volumes.Update(t.Context(), view.GetMeta().GetId(), func(v *catalogv1.Volume) error {
		v.Base = nil
		return nil
	})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "image", Name: "debian"})
	wantError(t, err, 0, "")
}

func TestMachines(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB+512))
	w.must(err)
	create := func(change func(*argonv1.Machine)) (*argonv1.CreateResourceResponse, error) {
		req := &argonv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Spec: &argonv1.MachineSpec{Image: "debian", Ports: ports(8080, 80)}}
		change(req)
		return w.create(req)
	}
	res, err := create(func(*argonv1.Machine) {})
	w.must(err)
	m := res.GetResource().GetMachine()
	if m.GetStatus().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || len(m.GetStatus().GetVolumeNames()) != 1 || m.GetStatus().GetVolumeNames()[0] != "web" {
		t.Errorf("got %v", m)
	}
	v, err := client.Get[*argonv1.Volume](t.Context(), w.client, "web")
	if err != nil || v.GetStatus().GetSizeBytes() != 3*resource.MiB {
		t.Errorf("boot disk: %v, %v", v, err)
	}
	w.agents()
	for says, c := range map[string]struct {
		code   connect.Code
		change func(*argonv1.Machine)
	}{
		`"web" already exists`: {connect.CodeAlreadyExists, func(*argonv1.Machine) {}},
		"published by":         {connect.CodeFailedPrecondition, func(r *argonv1.Machine) { r.Meta.Name = "x" }},
		`image "none"`:         {connect.CodeNotFound, func(r *argonv1.Machine) { r.Meta.Name, r.Spec.Ports, r.Spec.Image = "x", nil, "none" }},
		"disk of machine": {connect.CodeFailedPrecondition, func(r *argonv1.Machine) {
			r.Meta.Name, r.Spec.Ports, r.Spec.Image, r.Spec.VolumeIds = "x", nil, "", []string{"web"}
		}},
		`volume "none"`: {connect.CodeNotFound, func(r *argonv1.Machine) {
			r.Meta.Name, r.Spec.Ports, r.Spec.Image, r.Spec.VolumeIds = "x", nil, "", []string{"none"}
		}},
		"memory free": {connect.CodeResourceExhausted, func(r *argonv1.Machine) { r.Meta.Name, r.Spec.Ports, r.Spec.MemoryBytes = "x", nil, 1<<40 }},
		"KVM": {connect.CodeResourceExhausted, func(r *argonv1.Machine) {
			r.Meta.Name, r.Spec.Ports, r.Spec.Acceleration = "x", nil, argonv1.Acceleration_ACCELERATION_KVM
		}},
		"too small for image": {connect.CodeInvalidArgument, func(r *argonv1.Machine) { r.Meta.Name, r.Spec.Ports, r.Spec.DiskBytes = "x", nil, resource.MiB }},
		"server a for API":    {connect.CodeFailedPrecondition, func(r *argonv1.Machine) { r.Meta.Name, r.Spec.Ports = "x", ports(7440, 1) }},
	} {
		_, err := create(c.change)
		wantError(t, err, c.code, says)
		if _, err := client.Get[*argonv1.Machine](t.Context(), w.client, "x"); connect.CodeOf(err) != connect.CodeNotFound {
			t.Errorf("%s: GetMachine after a failed create: %v, want not found", says, err)
		}
	}
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "web"})
	wantError(t, err, connect.CodeFailedPrecondition, "machine web")
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web"})
	wantError(t, err, connect.CodeFailedPrecondition, "--force")

	stopped, err := call(t, w.machines.StopMachine, &argonv1.StopMachineRequest{Name: "web"})
	if err != nil || stopped.GetMachine().GetStatus().GetDesired() != argonv1.DesiredState_DESIRED_STATE_STOPPED || w.stored(stopped.GetMachine()).GetRun().GetForceStop() {
		t.Errorf("StopMachine = %v, %v", stopped, err)
	}
	started, err := call(t, w.machines.StartMachine, &argonv1.StartMachineRequest{Name: "web"})
	if err != nil || started.GetMachine().GetStatus().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		t.Errorf("StartMachine = %v, %v", started, err)
	}
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web", Force: true})
	w.must(err)
	for _, err := range []error{
		second(client.Get[*argonv1.Machine](t.Context(), w.client, "web")),
		second(client.Get[*argonv1.Volume](t.Context(), w.client, "web")),
	} {
		wantError(t, err, connect.CodeNotFound, "web")
	}
}

func second[T any](_ T, err error) error { return err }

func TestKeepVolumes(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.create(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: "db"},
		Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"data"}},
	})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "db", KeepVolumes: true})
	w.must(err)
	_, err = client.Get[*argonv1.Volume](t.Context(), w.client, "data")
	wantError(t, err, 0, "")
}

// TestConcurrentClaims checks that exactly one of several concurrent requests gets a volume, port
// or name.
func TestConcurrentClaims(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	w.must(err)
	_, err = w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(resource.MiB))
	w.must(err)
	for what, req := range map[string]func(i int) *argonv1.Machine{
		"volume": func(i int) *argonv1.Machine {
			return &argonv1.Machine{
				Meta: &argonv1.Meta{Name: fmt.Sprintf("v%d", i)},
				Spec: &argonv1.MachineSpec{Stopped: true, VolumeIds: []string{"data"}},
			}
		},
		"port": func(i int) *argonv1.Machine {
			return &argonv1.Machine{
				Meta: &argonv1.Meta{Name: fmt.Sprintf("p%d", i)},
				Spec: &argonv1.MachineSpec{Image: "debian", Stopped: true, Ports: ports(80, 80)},
			}
		},
		"name": func(int) *argonv1.Machine {
			return &argonv1.Machine{Meta: &argonv1.Meta{Name: "same"}, Spec: &argonv1.MachineSpec{Image: "debian", Stopped: true}}
		},
	} {
		t.Run(what, func(t *testing.T) {
			var wg sync.WaitGroup
			errs := make([]error, 6)
			for i := range errs {
				wg.Go(func() { _, errs[i] = w.create(req(i)) })
			}
			wg.Wait()
			won := 0
			for _, err := range errs {
				switch code := connect.CodeOf(err); {
				case err == nil:
					won++
				case code != connect.CodeFailedPrecondition && code != connect.CodeAlreadyExists:
					t.Errorf("got %v", err)
				}
			}
			if won != 1 {
				t.Errorf("%d of %d got the %s", won, len(errs), what)
			}
		})
	}
}

// console creates machine M on a server and opens its console.
func (w *fixture) console(serverID string) *connect.BidiStreamForClientSimple[argonv1.ConsoleRequest, argonv1.ConsoleResponse] {
	w.t.Helper()
	w.must(w.store.Machines.Create(w.t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: serverID}}))
	return opened(w.machines.Console(w.t.Context()))
}

func TestConsole(t *testing.T) {
	w := newFixture(t)
	echo(t, w.console("A"))
}

func echo(t *testing.T, stream *connect.BidiStreamForClientSimple[argonv1.ConsoleRequest, argonv1.ConsoleResponse]) {
	t.Helper()
	if err := stream.Send(&argonv1.ConsoleRequest{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	res, err := stream.Receive()
	if err != nil || string(res.GetData()) != "hello" {
		t.Fatalf("got %v, %v", res, err)
	}
	if err := stream.Send(&argonv1.ConsoleRequest{Data: []byte("ls")}); err != nil {
		t.Fatal(err)
	}
	res, err = stream.Receive()
	if err != nil || string(res.GetData()) != "ls" {
		t.Fatalf("got %v, %v", res, err)
	}
	_ = stream.CloseRequest()
	_ = stream.CloseResponse()
}

// onePeer implements Peers for a cluster with one other server.
type onePeer struct {
	id     string
	server *httptest.Server
}

func (p onePeer) API(id string) (*url.URL, http.RoundTripper, error) {
	if id != p.id {
		return nil, nil, errors.New("no such server")
	}
	base, err := url.Parse(p.server.URL)
	return base, p.server.Client().Transport, err
}

func TestConsoleOfAnotherServer(t *testing.T) {
	w := newFixture(t)
	there := *w.env
	there.ServerID = "B"
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(ForSocket(New(b.local, w.env.Log).Handler()))
	w.setPeers(onePeer{"B", b.listener})
	echo(t, w.console("B"))
}

func TestConsoleUnavailable(t *testing.T) {
	for name, c := range map[string]struct {
		machine *catalogv1.Machine
		code    connect.Code
		says    string
	}{
		"no machine":      {&catalogv1.Machine{Meta: &argonv1.Meta{Name: "other"}}, connect.CodeNotFound, "web"},
		"not running":     {&catalogv1.Machine{Meta: &argonv1.Meta{Name: "web"}}, connect.CodeFailedPrecondition, "[START machine web]"},
		"not started yet": {&catalogv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "A"}}, connect.CodeFailedPrecondition, "yet"},
		"server down":     {&catalogv1.Machine{Meta: &argonv1.Meta{Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "Z"}}, connect.CodeUnavailable, "down"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t)
			w.must(w.store.Machines.Create(t.Context(), c.machine))
			stream := opened(w.machines.Console(t.Context()))
			_ = stream.Send(&argonv1.ConsoleRequest{Name: "web"})
			_, err := stream.Receive()
			wantError(t, err, c.code, c.says)
		})
	}
}

func TestEvents(t *testing.T) {
	w := newFixture(t)
	w.env.RecordEvent(t.Context(), argonv1.Severity_SEVERITY_INFO, "machine", "M", "web", "machine-started", "started")
	w.env.RecordEvent(t.Context(), argonv1.Severity_SEVERITY_INFO, "server", "A", "a", "server-returned", "back")
	list, err := call(t, w.events.ListEvents, &argonv1.ListEventsRequest{Kind: "machine"})
	if err != nil || len(list.GetEvents()) != 1 || list.GetEvents()[0].GetReason() != "machine-started" {
		t.Errorf("got %v, %v", list, err)
	}
	stream, err := w.events.WatchEvents(t.Context(), &argonv1.WatchEventsRequest{Backlog: 1})
	w.must(err)
	defer stream.Close()
	w.env.RecordEvent(t.Context(), argonv1.Severity_SEVERITY_INFO, "image", "I", "x", "image-imported", "new")
	for _, want := range []string{"server-returned", "image-imported"} {
		if !stream.Receive() || stream.Msg().GetEvent().GetReason() != want {
			t.Errorf("got %v, %v, want %s", stream.Msg(), stream.Err(), want)
		}
	}
}

// TestNoQuorum checks how the API responds while the only voter is stopped.
func TestNoQuorum(t *testing.T) {
	w := newFixture(t)
	w.etcd.Stop()
	_, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "v"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB}})
	wantError(t, err, connect.CodeUnavailable, "no quorum")
	status, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	if err != nil || status.GetState() != argonv1.ClusterState_CLUSTER_STATE_NO_QUORUM || len(status.GetServers()) != 2 {
		t.Errorf("status: %v, %v", status, err)
	}
	w.etcd.Start()
	_, err = w.env.Await(t.Context(), func(*catalog.State) bool { return true })
	wantError(t, err, 0, "")
}

func TestServers(t *testing.T) {
	w := newFixture(t)
	list, err := call(t, w.servers.ListServers, &argonv1.ListServersRequest{})
	if err != nil || len(list.GetServers()) != 2 || !list.GetServers()[0].GetAlive() {
		t.Errorf("got %v, %v", list, err)
	}
	_, err = call(t, w.servers.GetServer, &argonv1.GetServerRequest{Name: "z"})
	wantError(t, err, connect.CodeNotFound, "z")
	_, err = call(t, w.servers.RemoveServer, &argonv1.RemoveServerRequest{Name: "b", Force: true})
	wantError(t, err, connect.CodeFailedPrecondition, "alive")
	_, err = call(t, w.servers.RemoveServer, &argonv1.RemoveServerRequest{Name: "b"})
	wantError(t, err, 0, "")
	_, err = call(t, w.servers.RemoveServer, &argonv1.RemoveServerRequest{Name: "a"})
	wantError(t, err, connect.CodeFailedPrecondition, "last server")
	status, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	if err != nil || status.GetState() != argonv1.ClusterState_CLUSTER_STATE_READY || status.GetLeaderId() != "A" || status.GetCluster().GetName() != "test" || len(status.GetServers()) != 1 {
		t.Errorf("status: %v, %v", status, err)
	}
}

// Two operators concurrently remove two different servers. Each operator assumes that the other
// server stays in the cluster, so only one of the removals is allowed to commit.
func TestServersAreRemovedOneByOne(t *testing.T) {
	w := newFixture(t)
	w.addServer("c")
	w.must(w.view.Sync(t.Context()))
	for _, pair := range [][2]string{{"a", "b"}, {"b", "a"}, {"b", "c"}, {"c", "a"}} {
		st := w.view.State()
		var txns [2]*catalog.Txn
		for i, name := range pair {
			txns[i] = w.store.Txn()
			w.must(servers.PlanServerRemoval(st, txns[i], &argonv1.RemoveServerRequest{Name: name}))
		}
		w.must(txns[0].Commit(t.Context()))
		if err := txns[1].Commit(t.Context()); err == nil {
			t.Errorf("removal of %s committed on a state from before the removal of %s", pair[1], pair[0])
		}
		w.addServer(pair[0]) // add it back
		w.must(w.view.Sync(t.Context()))
	}
}

func TestSetCluster(t *testing.T) {
	w := newFixture(t)
	day, half := durationpb.New(24*time.Hour), durationpb.New(30*time.Second)
	set := func(s *argonv1.Settings, paths ...string) *argonv1.SetClusterRequest {
		return &argonv1.SetClusterRequest{Settings: s, UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}}
	}
	for _, tt := range []struct {
		req  *argonv1.SetClusterRequest
		want *argonv1.Settings
	}{
		{&argonv1.SetClusterRequest{Settings: &argonv1.Settings{ScrubInterval: day}}, &argonv1.Settings{ScrubInterval: day}},
		{set(&argonv1.Settings{ReplicaGrace: half}, "replica_grace"), &argonv1.Settings{ScrubInterval: day, ReplicaGrace: half}},
		{set(&argonv1.Settings{ScrubOff: true, VoterGrace: half}, "scrub_interval", "scrub_off", "voter_grace"), &argonv1.Settings{ScrubOff: true, ReplicaGrace: half, VoterGrace: half}},
		{set(&argonv1.Settings{ScrubInterval: day}, "scrub_interval", "scrub_off"), &argonv1.Settings{ScrubInterval: day, ReplicaGrace: half, VoterGrace: half}},
		{&argonv1.SetClusterRequest{Settings: &argonv1.Settings{CpuOvercommit: 8}}, &argonv1.Settings{ScrubInterval: day, ReplicaGrace: half, VoterGrace: half, CpuOvercommit: 8}},
	} {
		res, err := call(t, w.cluster.SetCluster, tt.req)
		if err != nil || !proto.Equal(res.GetCluster().GetSettings(), tt.want) {
			t.Errorf("%v: %v, %v; want %v", tt.req, res, err, tt.want)
		}
	}
	_, err := call(t, w.cluster.SetCluster, set(nil, "voter_grace"))
	wantError(t, err, connect.CodeInvalidArgument, "at least")
	for _, n := range []uint32{0, 300} {
		_, err = call(t, w.cluster.SetCluster, set(&argonv1.Settings{CpuOvercommit: n}, "cpu_overcommit"))
		wantError(t, err, connect.CodeInvalidArgument, "want 1 to 100")
	}
	for _, n := range []uint32{0, 99, 401} {
		_, err = call(t, w.cluster.SetCluster, set(&argonv1.Settings{MemoryOvercommitPercent: n}, "memory_overcommit_percent"))
		wantError(t, err, connect.CodeInvalidArgument, "want 100% to 400%")
	}
	_, err = call(t, w.cluster.SetCluster, set(nil, "colour"))
	wantError(t, err, connect.CodeInvalidArgument, `no field "colour"`)
	for _, s := range []*argonv1.Settings{nil, {Lease: durationpb.New(time.Second / 2)}} {
		_, err = call(t, w.cluster.SetCluster, set(s, "lease"))
		wantError(t, err, connect.CodeInvalidArgument, "invalid lease")
	}
	status, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	if err != nil || status.GetCluster().GetName() != "test" || status.GetCluster().GetSettings().GetScrubInterval().AsDuration() != 24*time.Hour {
		t.Errorf("status: %v, %v", status, err)
	}
}

func TestTokensAndClients(t *testing.T) {
	w := newFixture(t)
	_, err := call(t, w.cluster.CreateToken, &argonv1.CreateTokenRequest{Ttl: durationpb.New(31 * 24 * time.Hour)})
	wantError(t, err, connect.CodeInvalidArgument, "(limit ")
	token, err := call(t, w.cluster.CreateToken, &argonv1.CreateTokenRequest{})
	if err != nil || token.GetToken() == "" {
		t.Errorf("got %v, %v", token, err)
	}
	_, err = call(t, w.cluster.DeleteToken, &argonv1.DeleteTokenRequest{Id: "x"})
	wantError(t, err, connect.CodeNotFound, "[LIST token]")
	_, err = call(t, w.cluster.IssueClientCertificate, &argonv1.IssueClientCertificateRequest{Name: "A B"})
	wantError(t, err, connect.CodeInvalidArgument, "client name")
	client, err := call(t, w.cluster.IssueClientCertificate, &argonv1.IssueClientCertificateRequest{Name: "alice"})
	if err != nil || client.GetCertificatePem() != "PEM" {
		t.Errorf("got %v, %v", client, err)
	}
}
