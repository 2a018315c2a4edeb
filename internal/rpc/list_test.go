package rpc

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// Every List RPC must support pagination.
func TestEveryListIsPaginated(t *testing.T) {
	lists := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("argon.v1", func(d protoreflect.FileDescriptor) bool {
		for i := range d.Services().Len() {
			for j := range d.Services().Get(i).Methods().Len() {
				m := d.Services().Get(i).Methods().Get(j)
				// Migration targets and usage are rankings, which have no stable order to page through.
				// A directory in a backup is truncated instead, because each page would replay the journal again.
				if !strings.HasPrefix(string(m.Name()), "List") || m.Name() == "ListMigrationTargets" || m.Name() == "ListUsage" || m.Name() == "ListBackupFiles" {
					continue
				}
				lists++
				if m.Input().Fields().ByName("page_token") == nil || m.Output().Fields().ByName("next_page_token") == nil {
					t.Errorf("%s has no page tokens", m.FullName())
				}
			}
		}
		return true
	})
	if lists < 9 {
		t.Errorf("found only %d lists", lists)
	}
}

// populate adds several records of each kind to the catalog.
func populate(w *fixture) {
	txn := w.env.Store.Txn()
	for i, name := range []string{"b", "a", "a-1", "ab", "c"} {
		at, labels := "A", map[string]string{"n": fmt.Sprint(i % 2)}
		if i == 0 {
			at = "B"
		}
		state := argonv1.MachineState_MACHINE_STATE_RUNNING
		if name == "c" {
			state = argonv1.MachineState_MACHINE_STATE_FAILED
		}
		txn.Create(&catalogv1.Machine{
			Meta: &argonv1.Meta{Id: "M" + name, Name: name, Labels: labels}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"V" + name}},
			Assignment: &catalogv1.Assignment{ServerId: at}, Status: &catalogv1.MachineStatus{State: state},
		})
		txn.Create(&catalogv1.Volume{
			Meta: &argonv1.Meta{Id: "V" + name, Name: name}, Epoch: 1, DesiredReplicas: 1,
			Replicas: []*argonv1.Replica{{Id: 1, ServerId: at, State: resourcetest.InSync}},
			Snapshots: []*argonv1.Snapshot{
				{Id: 9, Name: "mon", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, Labels: labels},
				{Id: 10, Name: "tue", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY},
			},
		})
		txn.Create(&catalogv1.Image{Meta: &argonv1.Meta{Id: "I" + name, Name: name}, Copies: []*argonv1.ImageCopy{{ServerId: at, Ready: true}}})
		txn.Create(&catalogv1.Checkpoint{Meta: &argonv1.Meta{Id: "C" + name, Name: name}, MachineId: "M" + name, State: argonv1.CheckpointState_CHECKPOINT_STATE_READY})
	}
	w.must(txn.Commit(w.t.Context()))
}

// listNames lists with a page size of two and returns the names of the items.
func listNames[Req, Res, T any, Q interface {
	*Req
	proto.Message
	GetPageToken() string
}, S interface {
	*Res
	GetNextPageToken() string
}](t *testing.T, method func(context.Context, *Req) (*Res, error), req Q, items func(S) []T, name func(T) string,
) string {
	t.Helper()
	var got []string
	pages := 0
	counted := func(ctx context.Context, r *Req) (*Res, error) {
		pages++
		return method(ctx, r)
	}
	for v, err := range client.All(t.Context(), counted, req, items) {
		if err != nil {
			return resourcetest.Describe(err)
		}
		got = append(got, name(v))
	}
	if want := max(1, (len(got)+1)/2); pages != want {
		t.Errorf("%T: %d pages for %v, want %d", req, pages, got, want)
	}
	return strings.Join(got, " ")
}

func TestListsByPages(t *testing.T) {
	w := newFixture(t)
	populate(w)
	const size = 2
	lister := func(kind string) func(*argonv1.ListResourcesRequest) string {
		return func(req *argonv1.ListResourcesRequest) string {
			req.Kind, req.PageSize = kind, size
			name := func(r *argonv1.Resource) string { return schema.Unwrap(r).GetMeta().GetName() }
			return listNames(t, w.client.Resources.ListResources, req, (*argonv1.ListResourcesResponse).GetResources, name)
		}
	}
	machines, volumes, images := lister("machine"), lister("volume"), lister("image")
	where := func(path, values string) *argonv1.ListResourcesRequest {
		return &argonv1.ListResourcesRequest{Filter: map[string]string{path: values}}
	}
	snapshots := func(req *argonv1.ListSnapshotsRequest) string {
		req.PageSize = size
		return listNames(t, w.snaps.ListSnapshots, req, (*argonv1.ListSnapshotsResponse).GetSnapshots, func(v *argonv1.SnapshotView) string { return v.GetVolume() + "/" + v.GetSnapshot().GetName() })
	}
	servers := func(req *argonv1.ListServersRequest) string {
		req.PageSize = size
		return listNames(t, w.servers.ListServers, req, (*argonv1.ListServersResponse).GetServers, func(v *argonv1.ServerView) string { return v.GetServer().GetMeta().GetId() })
	}
	for i, tt := range []struct{ got, want string }{
		{machines(&argonv1.ListResourcesRequest{}), "a a-1 ab b c"},
		{machines(&argonv1.ListResourcesRequest{NamePrefix: "a"}), "a a-1 ab"},
		{machines(&argonv1.ListResourcesRequest{NamePrefix: "d"}), ""},
		{machines(where("status.state", "paused,failed")), "c"},
		{machines(where("status.guest", "")), `invalid_argument: invalid filter: Machine has no field "status.guest" with a simple value`},
		{machines(&argonv1.ListResourcesRequest{Selector: map[string]string{"n": "1"}}), "a ab"},
		{machines(where("status.server_name", "none")), `not_found: server "none" does not exist [LIST server]`},
		{machines(where("status.server_name", "a")), "a a-1 ab c"},
		{volumes(&argonv1.ListResourcesRequest{}), "a a-1 ab b c"},
		{volumes(where("status.machine", "b")), "b"},
		{volumes(where("status.servers", "b")), "b"},
		{volumes(where("status.health", "removing")), ""},
		{images(&argonv1.ListResourcesRequest{}), "a a-1 ab b c"},
		{images(where("status.servers", "b")), "b"},
		{snapshots(&argonv1.ListSnapshotsRequest{}), "a/mon a/tue a-1/mon a-1/tue ab/mon ab/tue b/mon b/tue c/mon c/tue"},
		{snapshots(&argonv1.ListSnapshotsRequest{Machine: "b"}), "b/mon b/tue"},
		{snapshots(&argonv1.ListSnapshotsRequest{NamePrefix: "m"}), "a/mon a-1/mon ab/mon b/mon c/mon"},
		{servers(&argonv1.ListServersRequest{NamePrefix: "b"}), "B"},
	} {
		if tt.got != tt.want {
			t.Errorf("%d: got %q, want %q", i, tt.got, tt.want)
		}
	}
	_, err := client.Find[*argonv1.Machine](t.Context(), w.client, &argonv1.ListResourcesRequest{PageToken: "%"})
	wantError(t, err, connect.CodeInvalidArgument, "invalid page token")
}

// The next page continues after the last item of the previous page, even if that item was deleted.
func TestPagesSurviveChanges(t *testing.T) {
	w := newFixture(t)
	populate(w)
	req := &argonv1.ListResourcesRequest{Kind: "machine", PageSize: 2}
	one, err := call(t, w.client.Resources.ListResources, req)
	w.must(err)
	last := w.stored(one.GetResources()[1].GetMachine())
	w.must(w.env.Store.Machines.Delete(t.Context(), last))
	w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Name: "a-0"}}))
	w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Name: "a-2"}}))
	req.PageToken = one.GetNextPageToken()
	two, err := call(t, w.client.Resources.ListResources, req)
	w.must(err)
	if got := collectNames(two.GetResources()); !slices.Equal(got, []string{"a-2", "ab"}) {
		t.Errorf("after %s: %v", last.GetMeta().GetName(), got)
	}
}

func collectNames(views []*argonv1.Resource) (names []string) {
	for _, v := range views {
		names = append(names, v.GetMachine().GetMeta().GetName())
	}
	return names
}

func TestEventsByPages(t *testing.T) {
	w := newFixture(t)
	for i := range 5 {
		w.must(w.env.Store.Events.Append(t.Context(), &argonv1.Event{Kind: "volume", Reason: fmt.Sprint(i), Time: timestamppb.Now()}))
	}
	w.must(w.env.Store.Events.Append(t.Context(), &argonv1.Event{Kind: "machine"}))
	req := &argonv1.ListEventsRequest{Limit: 2, Kind: "volume"}
	var got []string
	for {
		res, err := call(t, w.events.ListEvents, req)
		w.must(err)
		page := ""
		for _, e := range res.GetEvents() {
			page += e.GetReason()
		}
		got = append(got, page)
		if req.PageToken = res.GetNextPageToken(); req.PageToken == "" {
			break
		}
	}
	if !slices.Equal(got, []string{"34", "12", "0"}) {
		t.Errorf("pages %q", got)
	}
}
