package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
	"sigs.k8s.io/yaml"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/transfer"
)

// fakeAPI responds with fixed records and records the requests it receives.
type fakeAPI struct {
	argonv1connect.UnimplementedClusterServiceHandler
	argonv1connect.UnimplementedServerServiceHandler
	argonv1connect.UnimplementedImageServiceHandler
	argonv1connect.UnimplementedVolumeServiceHandler
	argonv1connect.UnimplementedSnapshotServiceHandler
	argonv1connect.UnimplementedMachineServiceHandler
	argonv1connect.UnimplementedNetworkServiceHandler
	argonv1connect.UnimplementedResourceServiceHandler
	argonv1connect.UnimplementedEventServiceHandler

	// volumeFailure is the reason why a busy volume has failed.
	volumeFailure string
	// listed is the last ListResources request.
	listed   *argonv1.ListResourcesRequest
	mu       sync.Mutex
	created  *argonv1.Machine
	imported []byte
	// states lists the successive states that getMachine returns. The last one repeats.
	states []argonv1.MachineState
	// busy is the number of further responses in which the fake reports that an operation on the
	// volume is in progress.
	busy int
	// asked records the calls about snapshots, resizing and scrubbing.
	asked []string
	// more holds the cluster's other servers, besides the server that answers the requests.
	more []*argonv1.ServerView
}

var (
	created = timestamppb.New(time.Now().Add(-time.Hour))
	usage1  = &argonv1.Usage{ImagesBytes: 3 << 30, Replicas: []*argonv1.ReplicaUsage{{VolumeId: "01V1", ReplicaId: 1, UsedBytes: 4 << 30, SnapshotBytes: 1 << 30}}}
	server1 = &argonv1.ServerView{Alive: true, Machines: 1, Usage: usage1, Server: &argonv1.Server{
		Meta: &argonv1.Meta{Id: "01S1", Name: "s1", Created: created}, Roles: record.AllRoles(),
		Address: "10.0.0.1", VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER,
		Capacity: &argonv1.Resources{Cpus: 4, MemoryBytes: 8 << 30, DiskBytes: 100 << 30},
	}}
	volume1 = &argonv1.Volume{Meta: &argonv1.Meta{Id: "01V1", Name: "db", Created: created}, Spec: &argonv1.VolumeSpec{Replicas: 2}, Status: &argonv1.VolumeStatus{
		Health: argonv1.VolumeHealth_VOLUME_HEALTH_DEGRADED, Advice: "add a server", Base: "image debian", Activity: []string{"growing to 20 GiB"}, Usage: usage1.GetReplicas(),
		SizeBytes: 10 << 30, Trusted: true,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: "01S1", State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}},
	}}
	snapshot1 = &argonv1.SnapshotView{Volume: "db", Servers: []string{"s1", "s2"}, Clones: []string{"test"}, Snapshot: &argonv1.Snapshot{
		Id: 1, Name: "monday", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, Generation: 7, Created: created, Group: "01G1", GroupSize: 2,
	}}
	image1 = &argonv1.Image{Meta: &argonv1.Meta{Name: "debian"}, Status: &argonv1.ImageStatus{SizeBytes: 2 << 30, SourceFormat: "qcow2", Sha256: strings.Repeat("ab", 32)}}
	event1 = &argonv1.Event{Id: "01E1", Time: created, Severity: argonv1.Severity_SEVERITY_WARNING, Kind: "machine", SubjectName: "web", Reason: "machine-lost", Message: "its server is gone"}
)

func fakeMachine(state argonv1.MachineState) *argonv1.Machine {
	return &argonv1.Machine{
		Meta: &argonv1.Meta{Id: "01M1", Name: "web", Created: created}, Spec: &argonv1.MachineSpec{
			Cpus: 1, MemoryBytes: 512 << 20,
			Ports: []*argonv1.PublishedPort{{ClusterPort: 8080, GuestPort: 80}},
		},
		Status: &argonv1.MachineStatus{State: state, Reason: "for a reason", Since: created, ServerName: "s1", VolumeNames: []string{"web"}, Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
	}
}

func respond[T any](msg *T) (*T, error) { return msg, nil }

func (f *fakeAPI) Status(context.Context, *argonv1.StatusRequest) (*argonv1.StatusResponse, error) {
	return respond(&argonv1.StatusResponse{
		Catalog: &argonv1.CatalogUsage{UsedBytes: 960 << 20, QuotaBytes: 1 << 30, Full: true},
		State:   argonv1.ClusterState_CLUSTER_STATE_READY, Cluster: &argonv1.Cluster{Name: "office"}, Server: server1.GetServer(),
		Servers: append([]*argonv1.ServerView{server1}, f.more...), LeaderId: "01S1", Warnings: []string{"one server only"},
	})
}

func (f *fakeAPI) ListTokens(context.Context, *argonv1.ListTokensRequest) (*argonv1.ListTokensResponse, error) {
	return respond(&argonv1.ListTokensResponse{Tokens: []*argonv1.Token{{Id: "01T1", Expires: created}}})
}

func (f *fakeAPI) CreateToken(_ context.Context, r *argonv1.CreateTokenRequest) (*argonv1.CreateTokenResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asked = append(f.asked, fmt.Sprintf("a token for %d servers and %v", r.GetServers(), r.GetTtl().AsDuration()))
	return respond(&argonv1.CreateTokenResponse{Token: "argon1.x"})
}

func (f *fakeAPI) ListServers(context.Context, *argonv1.ListServersRequest) (*argonv1.ListServersResponse, error) {
	return respond(&argonv1.ListServersResponse{Servers: []*argonv1.ServerView{server1}})
}

func (f *fakeAPI) GetServer(context.Context, *argonv1.GetServerRequest) (*argonv1.GetServerResponse, error) {
	return respond(&argonv1.GetServerResponse{Server: server1})
}

func (f *fakeAPI) ListImages(context.Context, *argonv1.ListResourcesRequest) (*argonv1.ListResourcesResponse, error) {
	return respond(&argonv1.ListResourcesResponse{})
}

func (f *fakeAPI) ImportImage(_ context.Context, s *connect.BidiStream[argonv1.ImportImageRequest, argonv1.ImportImageResponse]) error {
	for {
		req, err := s.Receive()
		if errors.Is(err, io.EOF) {
			return s.Send(&argonv1.ImportImageResponse{Phase: "done", Image: image1})
		}
		if err != nil {
			return err
		}
		if req.GetHeader().GetName() == "bad" {
			return connect.NewError(connect.CodeInvalidArgument, errors.New("image bad: not an image: give a qcow2 or raw file"))
		}
		if req.GetHeader() != nil {
			if err := s.Send(&argonv1.ImportImageResponse{Phase: "receiving"}); err != nil {
				return err
			}
		}
		f.mu.Lock()
		f.imported = append(f.imported, req.GetData()...)
		f.mu.Unlock()
	}
}

func (f *fakeAPI) getVolume(r *argonv1.GetResourceRequest) (*argonv1.GetResourceResponse, error) {
	if r.GetName() == "none" {
		refused := connect.NewError(connect.CodeNotFound, errors.New("there is no such volume"))
		detail, err := connect.NewErrorDetail(&argonv1.ErrorDetail{Reason: argonv1.ErrorReason_ERROR_REASON_NOT_FOUND, Kind: "volume", Name: "none"})
		refused.AddDetail(detail)
		return nil, cmp.Or[error](err, refused)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	v := proto.CloneOf(volume1)
	v.Status.Scrub = &argonv1.Scrub{Requested: 5, Finished: 5, FinishedAt: created, Regions: 10, Repaired: 1}
	if f.busy > 0 {
		f.busy--
		v.Status.RollbackTo, v.Status.Scrub.Finished, v.Status.Flattening = 1, 4, true
		if f.volumeFailure != "" {
			v.Status.Move, v.Status.DamagedRanges = &argonv1.VolumeMove{Store: "big"}, []*argonv1.DamagedRange{{End: 4096}}
		}
		schema.SetConditions(v, "busy", f.volumeFailure)
	}
	return respond(&argonv1.GetResourceResponse{Resource: schema.Wrap(v)})
}

func (f *fakeAPI) getMachine() (*argonv1.GetResourceResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.states) == 0 { // without configured states, report a stopped machine so that clients stop waiting
		v := fakeMachine(argonv1.MachineState_MACHINE_STATE_STOPPED)
		v.Status.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
		return respond(&argonv1.GetResourceResponse{Resource: schema.Wrap(v)})
	}
	state := f.states[0]
	f.states = f.states[min(1, len(f.states)-1):]
	return respond(&argonv1.GetResourceResponse{Resource: schema.Wrap(fakeMachine(state))})
}

// WatchResources streams the successive responses of GetResource, until they stop changing and no volume is busy.
func (f *fakeAPI) WatchResources(ctx context.Context, r *argonv1.WatchResourcesRequest, s *connect.ServerStream[argonv1.WatchResourcesResponse]) error {
	var last *argonv1.Resource
	for {
		res, err := f.GetResource(ctx, &argonv1.GetResourceRequest{Kind: r.GetKind(), Name: r.GetName()})
		if err != nil {
			return err
		}
		if proto.Equal(last, res.GetResource()) && !last.GetVolume().GetStatus().GetFlattening() {
			<-ctx.Done()
			return ctx.Err()
		}
		last = res.GetResource()
		if err := s.Send(&argonv1.WatchResourcesResponse{Resources: []*argonv1.Resource{last}}); err != nil {
			return err
		}
	}
}

// Console echoes its input in upper case and ends at "bye".
func (f *fakeAPI) Console(_ context.Context, s *connect.BidiStream[argonv1.ConsoleRequest, argonv1.ConsoleResponse]) error {
	for {
		req, err := s.Receive()
		if err != nil || string(req.GetData()) == "bye" {
			return err
		}
		if err := s.Send(&argonv1.ConsoleResponse{Data: bytes.ToUpper(append([]byte(req.GetName()), req.GetData()...))}); err != nil {
			return err
		}
	}
}

func (f *fakeAPI) ListEvents(context.Context, *argonv1.ListEventsRequest) (*argonv1.ListEventsResponse, error) {
	return respond(&argonv1.ListEventsResponse{Events: []*argonv1.Event{event1}})
}

func (f *fakeAPI) WatchEvents(_ context.Context, _ *argonv1.WatchEventsRequest, s *connect.ServerStream[argonv1.WatchEventsResponse]) error {
	return errors.Join(s.Send(&argonv1.WatchEventsResponse{Event: event1}), s.Send(&argonv1.WatchEventsResponse{Event: event1}))
}

// serveFake serves the fake on the admin socket of a new data directory.
func serveFake(t *testing.T, f *fakeAPI) (dir string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "argon") // short enough for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Mkdir(filepath.Join(dir, "run"), 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", filepath.Join(dir, "run", "admin.sock"))
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle(argonv1connect.NewClusterServiceHandler(f))
	mux.Handle(argonv1connect.NewServerServiceHandler(f))
	mux.Handle(argonv1connect.NewImageServiceHandler(f))
	mux.Handle(argonv1connect.NewVolumeServiceHandler(f))
	mux.Handle(argonv1connect.NewSnapshotServiceHandler(f))
	mux.Handle(argonv1connect.NewMachineServiceHandler(f))
	mux.Handle(argonv1connect.NewNetworkServiceHandler(f))
	mux.Handle(argonv1connect.NewResourceServiceHandler(f))
	mux.Handle(argonv1connect.NewEventServiceHandler(f))
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	s := &http.Server{Handler: mux, Protocols: &protocols}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Serve(l)
	}()
	t.Cleanup(func() {
		_ = s.Close()
		<-done
	})
	return dir
}

// result is the outcome of one command.
type result struct {
	code     int
	out, err string
}

func runArgon(dir, stdin string, args ...string) result {
	var out, errs bytes.Buffer
	code := Main(append([]string{"--dir", dir}, args...), "test", strings.NewReader(stdin), &out, &errs)
	return result{code, out.String(), errs.String()}
}

func TestRecordsAsTables(t *testing.T) {
	dir := serveFake(t, &fakeAPI{busy: 9, states: []argonv1.MachineState{argonv1.MachineState_MACHINE_STATE_RUNNING}})
	for command, want := range map[string][]string{
		"status":                  {"office", "one server only", "s1", "960MiB of 1GiB, full"},
		"token ls":                {"01T1", "expired"},
		"server ls":               {"NAME", "s1", "alive", "10.0.0.1", "voter", "0/4", "0B/8GiB", "60m"},
		"image ls":                {"NAME"},
		"volume ls":               {"db", "10GiB", "degraded", "1/2"},
		"volume show db":          {"add a server", "in-sync", "s1", "4GiB on all servers, including 1GiB", "image debian", "1 region repaired", "now: growing to 20 GiB"},
		"snapshot ls":             {"db", "monday", "ready", "s1,s2", "test"},
		"snapshot show db monday": {"generation", "7", "2 volumes (01G1)"},
		"server show s1":          {"4GiB, of which 1GiB is used only by snapshots", "3GiB"},
		"machine ls":              {"web", "running", "512MiB", "8080:80", "for a reason"},
		"machine show web":        {"web", "desired", "running"},
		"network ls":              {"shop", "10.7.0.0/24", "none"},
		"network show shop":       {"10.7.0.2 web (s1)"},
		"firewall ls":             {"db-only", "shop", "allow in", "label:role=app", "tcp 5432,80-89", "no machine has that label"},
		"firewall show db-only":   {"machines", "db"},
		"events":                  {"machine-lost", "its server is gone"},
		"events -f":               {"machine-lost"},
	} {
		r := runArgon(dir, "", strings.Fields(command)...)
		if r.code != 0 {
			t.Errorf("%s: exit code %d: %s", command, r.code, r.err)
		}
		for _, w := range want {
			if !strings.Contains(r.out, w) {
				t.Errorf("%s: missing %q in\n%s", command, w, r.out)
			}
		}
		if strings.Contains(r.out, "\x1b") || strings.Contains(r.err, "\x1b") {
			t.Errorf("%s: escape sequences without a terminal", command)
		}
	}
}

func TestRecordsAsData(t *testing.T) {
	dir := serveFake(t, &fakeAPI{busy: 9, states: []argonv1.MachineState{argonv1.MachineState_MACHINE_STATE_RUNNING}})
	for _, command := range []string{
		"status", "token ls", "server ls", "image ls", "volume ls", "volume show db", "snapshot ls", "snapshot show db monday",
		"machine ls", "machine show web", "network ls", "network show shop", "firewall ls", "firewall show db-only", "events",
	} {
		asJSON := runArgon(dir, "", append(strings.Fields(command), "-o", "json")...)
		var fromJSON, fromYAML any
		if err := json.Unmarshal([]byte(asJSON.out), &fromJSON); err != nil || asJSON.code != 0 {
			t.Errorf("%s: exit code %d, %v:\n%s%s", command, asJSON.code, err, asJSON.out, asJSON.err)
		}
		asYAML := runArgon(dir, "", append(strings.Fields(command), "-o", "yaml")...)
		if err := yaml.Unmarshal([]byte(asYAML.out), &fromYAML); err != nil {
			t.Errorf("%s: %v:\n%s", command, err, asYAML.out)
		}
		if fmt.Sprint(fromJSON) != fmt.Sprint(fromYAML) {
			t.Errorf("%s: JSON and YAML differ:\n%v\n%v", command, fromJSON, fromYAML)
		}
		if _, list := fromJSON.([]any); list != (strings.HasSuffix(command, " ls") || command == "events") {
			t.Errorf("%s: output is a list: %v", command, list)
		}
	}
	followed := runArgon(dir, "", "events", "-f", "-o", "json")
	if lines := strings.Split(strings.TrimSpace(followed.out), "\n"); len(lines) != 2 || !json.Valid([]byte(lines[1])) {
		t.Errorf("events -f: want one event per line:\n%s", followed.out)
	}
}

func TestServersErrorIsOneLine(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	r := runArgon(dir, "", "volume", "rm", "a", "db", "c")
	if r.code != 1 || r.err != "argon: volume db: in use by machine web: stop it first\n" || r.out != "volume a removed\nvolume c removed\n" {
		t.Errorf("got %+v", r)
	}
	if r := runArgon(dir, "", "volume", "trust", "a"); r.code != 1 || !strings.Contains(r.err, "runs an older version") {
		t.Errorf("got %+v", r)
	}
}

// With -o json, an error has a second, machine-readable line.
func TestErrorReasonAsJSON(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	r := runArgon(dir, "", "volume", "show", "none", "-o", "json")
	said, data, _ := strings.Cut(r.err, "\n")
	var detail struct{ Reason, Kind, Name string }
	if err := json.Unmarshal([]byte(data), &detail); err != nil || strings.Count(data, "\n") != 1 {
		t.Errorf("%v: %q", err, r.err)
	}
	if r.code != 1 || r.out != "" || said != "argon: there is no such volume" || detail.Reason != "ERROR_REASON_NOT_FOUND" || detail.Kind != "volume" || detail.Name != "none" {
		t.Errorf("got %+v", r)
	}
	if r := runArgon(dir, "", "volume", "show", "none"); r.err != "argon: there is no such volume\n" {
		t.Errorf("without -o json: %q", r.err)
	}
}

func TestMachineCreateWaits(t *testing.T) {
	const (
		pending  = argonv1.MachineState_MACHINE_STATE_PENDING
		starting = argonv1.MachineState_MACHINE_STATE_STARTING
		running  = argonv1.MachineState_MACHINE_STATE_RUNNING
		failed   = argonv1.MachineState_MACHINE_STATE_FAILED
	)
	for name, c := range map[string]struct {
		states []argonv1.MachineState
		flag   string
		code   int
		want   string
	}{
		"waits until running": {[]argonv1.MachineState{pending, starting, running}, "--cpus=2", 0, "running"},
		"machine fails":       {[]argonv1.MachineState{pending, failed}, "--cpus=2", 1, "machine web: failed: for a reason"},
		"times out":           {[]argonv1.MachineState{pending}, "--timeout=1ms", 1, "still pending after 1ms: for a reason"},
		"no wait":             {[]argonv1.MachineState{pending}, "--no-wait", 0, "pending"},
		"created stopped":     {[]argonv1.MachineState{failed}, "--stopped", 0, "pending"},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeAPI{states: c.states}
			r := runArgon(serveFake(t, f), "", "machine", "create", "web", "--image", "debian", "--disk", "10G", "--memory", "1GiB", "--publish", "8080:80", c.flag)
			if r.code != c.code || !strings.Contains(r.out+r.err, c.want) {
				t.Errorf("got %+v", r)
			}
			if !strings.HasPrefix(r.err, "warning: only one server: one replica\n") {
				t.Errorf("the server's warning is not shown: %q", r.err)
			}
			if q := f.created; q.GetSpec().GetMemoryBytes() != 1<<30 || q.GetSpec().GetDiskBytes() != 10<<30 || q.GetSpec().GetReplicas() != 0 || q.GetSpec().GetPorts()[0].GetGuestPort() != 80 {
				t.Errorf("unexpected request %v", q)
			}
		})
	}
}

func TestImageImport(t *testing.T) {
	f := &fakeAPI{}
	dir := serveFake(t, f)
	data := strings.Repeat("0123456789abcdef", transfer.ImportChunk/16*2+3)
	file := filepath.Join(t.TempDir(), "disk.raw")
	if err := os.WriteFile(file, []byte(data), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, source := range []string{file, "-"} {
		f.imported = nil
		r := runArgon(dir, data, "image", "import", "debian", source)
		if r.code != 0 || !strings.Contains(r.out, "qcow2") || r.err != "" {
			t.Errorf("%s: %+v", source, r)
		}
		if string(f.imported) != data {
			t.Errorf("%s: received %d of %d bytes", source, len(f.imported), len(data))
		}
	}
	r := runArgon(dir, data, "image", "import", "bad", file)
	if r.code != 1 || r.err != "argon: image bad: not an image: give a qcow2 or raw file\n" {
		t.Errorf("rejected image: %+v", r)
	}
	// /proc/self/mem can be opened, but reading it at offset 0 fails.
	r = runArgon(dir, "", "image", "import", "debian", "/proc/self/mem")
	if r.code != 1 || !strings.Contains(r.err, "read input: read /proc/self/mem") {
		t.Errorf("unreadable file: %+v", r)
	}
}

// An import ends when either side fails, even if the other is blocked.
func TestImportEnds(t *testing.T) {
	f := &fakeAPI{}
	dir := serveFake(t, f)
	run := func(name string, stdin io.Reader) string {
		var errs strings.Builder
		if code := Main([]string{"--dir", dir, "image", "import", name, "-"}, "test", stdin, io.Discard, &errs); code != 1 {
			t.Errorf("%s: code %d", name, code)
		}
		return errs.String()
	}
	silent, end := io.Pipe()
	t.Cleanup(func() { end.Close() })
	if got := run("bad", silent); !strings.Contains(got, "not an image") {
		t.Errorf("rejected while waiting for input: %s", got)
	}
	data := strings.Repeat("0123456789abcdef", transfer.ImportChunk/16)
	broken := io.MultiReader(strings.NewReader(data), readerFunc(func([]byte) (int, error) {
		for !f.has(data) {
			time.Sleep(time.Millisecond)
		}
		return 0, errors.New("simulated read error")
	}))
	if got := run("debian", broken); got != "argon: image import: read input: simulated read error\n" {
		t.Errorf("reader fails after all its data was sent: %s", got)
	}
}

func (f *fakeAPI) has(imported string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return string(f.imported) == imported
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func TestConsole(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	if r := runArgon(dir, "ls\x1dnot sent", "machine", "console", "web"); r.code != 0 || strings.Contains(r.out, "NOT") {
		t.Errorf("detached: %+v", r)
	}
	if r := runArgon(dir, "bye", "machine", "console", "web"); r.code != 0 || r.out != "WEB" {
		t.Errorf("ended by the machine: %+v", r)
	}
}

func TestCompletion(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	for command, want := range map[string]string{
		"__complete machine start ":       "web",
		"__complete volume promote db ":   "s1",
		"__complete machine ls -o ":       "yaml",
		"__complete machine create m --v": "--volume",
	} {
		args := strings.Split(command, " ")
		var out, errs bytes.Buffer
		// Insert --dir after the name of the hidden completion command, as a shell does when it
		// invokes completion.
		args = append([]string{args[0], "--dir", dir}, args[1:]...)
		if code := Main(args, "test", strings.NewReader(""), &out, &errs); code != 0 || !strings.Contains(out.String(), want) {
			t.Errorf("%s: %d: %s%s", command, code, out.String(), errs.String())
		}
	}
}
