package daemon

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/proc"
	"github.com/argon-cluster/argon/internal/host/supervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/fake"
)

// nopSupervisor is a Supervisor that does nothing.
type nopSupervisor struct{}

func (nopSupervisor) SetDeadline(context.Context, time.Duration) error       { return nil }
func (nopSupervisor) LimitDeadline(context.Context, time.Duration) error     { return nil }
func (nopSupervisor) Guests(context.Context) ([]supervisor.Guest, error)     { return nil, nil }
func (nopSupervisor) Permit(context.Context, map[string]time.Duration) error { return nil }
func (nopSupervisor) Resume(context.Context, string, time.Duration) error    { return nil }
func (nopSupervisor) Exit(string) *proc.Exit                                 { return nil }
func (nopSupervisor) Kill(context.Context, string) error                     { return nil }
func (nopSupervisor) Ready(context.Context) error                            { return nil }
func (nopSupervisor) Status(context.Context, bool, string) error             { return nil }

// realServer is a complete in-process server with a fake hypervisor.
type realServer struct {
	*client.Client
	address string
	guests  *fake.Hypervisor
	stop    func()
	exits   atomic.Int32
	// upstream is the name of the server that this server most recently subscribed to for catalog
	// updates.
	upstream atomic.Value
}

func startServer(t *testing.T, address string, relays int, inject func(*catalog.State, catalog.Ref)) *realServer {
	t.Helper()
	dir, err := os.MkdirTemp("", "argon-whole-") // Keep the socket paths short.
	must(t, err)
	s := &realServer{address: address, guests: &fake.Hypervisor{}}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; s.exits.Add(1) { // Restart the daemon, as the supervisor does.
			err := Run(ctx, Options{
				injectFault: inject,
				Dir:         dir, Address: address, Version: "test", Hypervisor: s.guests, Supervisor: nopSupervisor{}, smallCluster: 3, relays: relays,
				Log: slog.New(slog.NewMultiHandler(
					slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}),
					slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: s.recordUpstream}),
				)).With("server", address),
			})
			if err != nil {
				t.Errorf("%s: %v", address, err)
				return
			}
		}
	})
	s.stop = sync.OnceFunc(func() { cancel(); running.Wait() })
	s.Client, err = client.Dial(client.Options{Socket: filepath.Join(dir, "run", "admin.sock")})
	must(t, err)
	t.Cleanup(func() { s.Close(); s.stop(); must(t, os.RemoveAll(dir)) })
	return s
}

func (s *realServer) recordUpstream(_ []string, a slog.Attr) slog.Attr {
	if a.Key == "source" {
		s.upstream.Store(a.Value.String())
	}
	return a
}

// realCluster is a cluster of servers named s1, s2 and so on.
type realCluster struct {
	t             *testing.T
	prefix, token string
	relays        int
	servers       []*realServer
	// faults maps a record's name to a function that the leader calls when it plans the record.
	faults sync.Map
}

func (c *realCluster) inject(st *catalog.State, subject catalog.Ref) {
	if fault, ok := c.faults.Load(st.Meta(subject).GetName()); ok {
		fault.(func())()
	}
}

// startCluster creates a cluster and returns it with its first server.
func startCluster(t *testing.T, relays int) (*realCluster, *realServer) {
	t.Helper()
	c := &realCluster{t: t, prefix: fmt.Sprintf("127.%d.%d.", 64+rand.IntN(128), rand.IntN(256)), relays: relays}
	first := startServer(t, c.prefix+"1", relays, c.inject)
	callUntil(t, first.Cluster.Init, &argonv1.InitRequest{
		ClusterName: "test", ServerName: "s1", Settings: &argonv1.Settings{Lease: durationpb.New(10 * time.Second)},
	}, anyResponse)
	c.token, c.servers = callUntil(t, first.Cluster.CreateToken, &argonv1.CreateTokenRequest{Servers: 3}, anyResponse).GetToken(), []*realServer{first}
	return c, first
}

func (c *realCluster) join(roles ...argonv1.Role) *realServer {
	c.t.Helper()
	n := len(c.servers) + 1
	s := startServer(c.t, fmt.Sprint(c.prefix, n), c.relays, c.inject)
	c.servers = append(c.servers, s)
	callUntil(c.t, s.Cluster.Join, &argonv1.JoinRequest{Address: c.prefix + "1", Token: c.token, ServerName: fmt.Sprint("s", n), Roles: roles}, anyResponse)
	return s
}

// callUntil retries an RPC until the server is available and the response satisfies wanted.
func callUntil[Req, Res any](t *testing.T, call func(context.Context, *Req) (*Res, error), req *Req, wanted func(*Res) bool) *Res {
	t.Helper()
	for {
		res, err := call(t.Context(), req)
		var away *client.UnreachableError
		switch {
		case err == nil && wanted(res):
			return res
		case err != nil && !errors.As(err, &away) && connect.CodeOf(err) != connect.CodeUnavailable:
			t.Fatal(err)
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-t.Context().Done():
			t.Fatal(t.Context().Err())
		}
	}
}

func anyResponse[M any](*M) bool { return true }

// TestServerWithPartialCatalog uses four servers, three of which vote. The fourth server has only a
// partial view of the catalog, but must still answer every call. It also runs a machine, which must
// restart elsewhere when the fourth server is lost.
func TestServerWithPartialCatalog(t *testing.T) {
	t.Parallel()
	c, first := startCluster(t, 0)
	c.join()
	c.join()
	callUntil(t, first.Servers.ListServers, &argonv1.ListServersRequest{}, func(r *argonv1.ListServersResponse) bool { return countVoters(r) == 3 })
	last := c.join()

	for _, name := range []string{"here", "there"} {
		callUntil(t, last.Resources.CreateResource, client.CreateRequest(&argonv1.Volume{
			Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: 1 << 20, Replicas: 2},
		}), anyResponse)
	}
	for name, on := range map[string]string{"here": "s4", "there": "s1"} {
		callUntil(t, last.Resources.CreateResource, client.CreateRequest(&argonv1.Machine{
			Meta: &argonv1.Meta{Name: name},
			Spec: &argonv1.MachineSpec{On: on, VolumeIds: []string{name}, MemoryBytes: 64 << 20},
		}), anyResponse)
	}
	callUntil(t, last.Resources.GetResource, &argonv1.GetResourceRequest{Kind: "machine", Name: "here"}, runningOn("s4"))
	callUntil(t, last.Resources.GetResource, &argonv1.GetResourceRequest{Kind: "machine", Name: "there"}, runningOn("s1"))
	if len(last.guests.Guests()) != 1 {
		t.Errorf("fourth server runs %d guests, want 1", len(last.guests.Guests()))
	}
	status := callUntil(t, last.Cluster.Status, &argonv1.StatusRequest{}, anyResponse)
	if status.GetServer().GetMeta().GetName() != "s4" || status.GetMachinesTotal() != 2 {
		t.Errorf("status reports server %s and %d machines", status.GetServer().GetMeta().GetName(), status.GetMachinesTotal())
	}
	for i := range 6 {
		callUntil(t, last.Resources.CreateResource, client.CreateRequest(&argonv1.Volume{
			Meta: &argonv1.Meta{Name: fmt.Sprint("v", i)},
			Spec: &argonv1.VolumeSpec{SizeBytes: 1 << 20, Replicas: 1},
		}), anyResponse)
	}
	// own queries server s and returns the names of the volumes that are relevant to the fourth
	// server.
	own := func(s *realServer) (names []string) {
		all := callUntil(t, s.Resources.ListResources, &argonv1.ListResourcesRequest{Kind: "volume"}, anyResponse).GetResources()
		for _, r := range all {
			v := r.GetVolume()
			name := v.GetMeta().GetName()
			if name == "here" || slices.ContainsFunc(v.GetStatus().GetReplicas(), func(r *argonv1.Replica) bool {
				return r.GetServerId() == status.GetServer().GetMeta().GetId()
			}) {
				names = append(names, name)
			}
		}
		if len(all) != 8 || len(names) == 8 {
			t.Fatalf("found %d volumes, and %q concern the fourth server", len(all), names)
		}
		return names
	}
	// The fourth server normally has a partial view, but it can temporarily hold the whole catalog.
	// That happens while it serves an RPC that needs all records. It also happens for a minute or
	// two if the voters were too busy to send updates. The loop below waits for that period to end.
	// It rereads the expected volumes on each iteration, because the controller may move a replica
	// meanwhile.
	deadline := time.Now().Add(4 * time.Minute)
	for got, want := volumesKnown(t, last), own(last); !slices.Equal(got, want); got, want = volumesKnown(t, last), own(first) {
		if time.Now().After(deadline) {
			t.Fatalf("fourth server holds volumes %q, want %q", got, want)
		}
		time.Sleep(100 * time.Millisecond)
	}
	if got := volumesKnown(t, first); len(got) != 8 {
		t.Errorf("voter holds volumes %q, want all 8", got)
	}

	last.stop()
	callUntil(t, first.Resources.GetResource, &argonv1.GetResourceRequest{Kind: "machine", Name: "here"}, func(r *argonv1.GetResourceResponse) bool {
		return runningOn("")(r) && r.GetResource().GetMachine().GetStatus().GetServerName() != "s4"
	})
}

// runningOn returns a predicate that reports whether a machine is running on the named server, or
// on any server if on is empty.
func runningOn(on string) func(*argonv1.GetResourceResponse) bool {
	return func(r *argonv1.GetResourceResponse) bool {
		m := r.GetResource().GetMachine()
		return m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_RUNNING && (on == "" || r.GetResource().GetMachine().GetStatus().GetServerName() == on)
	}
}

// A server receives its workload assignments through a relay. If the relay fails, the server gets
// them from a voter instead, and no guest stops.
func TestRelay(t *testing.T) {
	t.Parallel()
	c, first := startCluster(t, 1)
	relay := c.join(argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_VOTE) // No storage role, so no volume is lost with the relay.
	callUntil(t, first.Servers.ListServers, &argonv1.ListServersRequest{}, func(r *argonv1.ListServersResponse) bool {
		return slices.ContainsFunc(r.GetServers(), (*argonv1.ServerView).GetRelay)
	})
	c.join(argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_STORE)
	c.join(argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_STORE)
	var at int // Use whichever server follows the relay. It may not be both, because a server that timed out on a busy relay avoids that relay for minutes.
	callUntil(t, first.Servers.ListServers, &argonv1.ListServersRequest{}, func(*argonv1.ListServersResponse) bool {
		at = slices.IndexFunc(c.servers, func(s *realServer) bool { return s.upstream.Load() == "s2" })
		return at >= 0
	})
	follower, on := c.servers[at], fmt.Sprint("s", at+1)
	run := func(name string) {
		t.Helper()
		callUntil(t, first.Resources.CreateResource, client.CreateRequest(&argonv1.Volume{
			Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.VolumeSpec{SizeBytes: 1 << 20, Replicas: 1},
		}), anyResponse)
		callUntil(t, first.Resources.CreateResource, client.CreateRequest(&argonv1.Machine{
			Meta: &argonv1.Meta{Name: name},
			Spec: &argonv1.MachineSpec{On: on, VolumeIds: []string{name}, MemoryBytes: 64 << 20},
		}), anyResponse)
		callUntil(t, first.Resources.GetResource, &argonv1.GetResourceRequest{Kind: "machine", Name: name}, runningOn(on))
	}
	run("before")
	guest := follower.guests.Guests()[0]
	relay.stop()
	run("after")
	if !slices.Contains(follower.guests.Guests(), guest) {
		t.Error("guest stopped when the relay was lost")
	}
}

// countVoters returns the number of voters.
func countVoters(r *argonv1.ListServersResponse) int {
	n := 0
	for _, s := range r.GetServers() {
		if s.GetServer().GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
			n++
		}
	}
	return n
}

// volumesKnown returns the names of the volumes whose records the server holds locally.
func volumesKnown(t *testing.T, s *realServer) []string {
	t.Helper()
	stream, err := s.Servers.Diagnose(t.Context(), &argonv1.DiagnoseRequest{Records: true})
	must(t, err)
	defer stream.Close()
	var file string
	var records []byte
	for stream.Receive() {
		if file = cmp.Or(stream.Msg().GetFile(), file); file == "records/volumes.json" {
			records = append(records, stream.Msg().GetData()...)
		}
	}
	must(t, stream.Err())
	var names []string
	for line := range bytes.Lines(records) {
		v := &catalogv1.Volume{}
		must(t, protojson.Unmarshal(line, v))
		names = append(names, v.GetMeta().GetName())
	}
	return names
}
