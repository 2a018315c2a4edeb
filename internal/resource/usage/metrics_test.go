package usage

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/history"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// newMetrics returns the operations of the voter "a". The machine "web" runs on a, and the machine
// "db" of the project "team" runs on the confined server "b". The token "T" can view that project.
func newMetrics(t *testing.T) Service {
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "C", Name: "test"})
	if err != nil {
		t.Fatal(err)
	}
	meta := func(name, project string) *argonv1.Meta { return &argonv1.Meta{Id: name, Name: name, Project: project} }
	running := &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING}
	ctx, txn := t.Context(), store.Txn()
	txn.Create(&argonv1.Server{Meta: meta("a", ""), Roles: record.AllRoles(), VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER})
	txn.Create(&argonv1.Server{Meta: meta("b", ""), Roles: []argonv1.Role{record.RoleCompute}})
	txn.CreateUnchecked(&catalogv1.Project{Meta: meta("team", "")})
	txn.CreateUnchecked(&catalogv1.User{Meta: meta("ann", ""), Spec: &argonv1.UserSpec{Roles: []*argonv1.RoleBinding{{Project: "team", Role: authz.Viewer}}}})
	txn.Create(&argonv1.Credential{Meta: meta("T", ""), UserId: "ann"})
	txn.Create(&catalogv1.Machine{Meta: meta("web", ""), Assignment: &catalogv1.Assignment{ServerId: "a"}, Status: running})
	db := &catalogv1.Machine{Meta: meta("db", "team"), Assignment: &catalogv1.Assignment{ServerId: "b"}, Status: running}
	if err := errors.Join(txn.Commit(ctx), store.Machines.Create(ctx, db)); err != nil {
		t.Fatal(err)
	}
	view := catalog.NewView(store, slog.New(slog.DiscardHandler))
	var wg sync.WaitGroup
	wg.Go(func() { _ = view.Run(ctx) })
	t.Cleanup(wg.Wait)
	if err := view.Sync(ctx); err != nil {
		t.Fatal(err)
	}
	return Service{&resource.Env{View: view, Now: time.Now, History: &history.Recorder{ServerID: "a", State: view.State}}}
}

func TestServerPushesOnlyItsOwnSeries(t *testing.T) {
	p, req, ids := newMetrics(t), &peerv1.PushSamplesRequest{}, []string{"a", "web", "unknown", "b", "db"}
	for _, id := range ids {
		req.Series = append(req.Series, &peerv1.Series{Id: id, Samples: []*argonv1.Sample{{}}})
	}
	_, err := p.PushSamples(resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Server, ID: "b"}), req)
	resourcetest.WantError(t, err, connect.CodePermissionDenied, "rejected 3 series")
	stored, err := p.History.Latest(t.Context(), ids)
	if got := slices.Sorted(maps.Keys(stored)); err != nil || !slices.Equal(got, []string{"b", "db"}) {
		t.Errorf("stored %q with error %v, want b and db", got, err)
	}
}

func TestQueries(t *testing.T) {
	p := newMetrics(t)
	for i, id := range []string{"a", "db", "web"} {
		p.History.Store.Add(time.Now(), id, &argonv1.Sample{CpuCores: float32(i)})
	}
	admin, tenant := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin}), resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Bearer, ID: "T"})
	wantList := func(ctx context.Context, limit uint32, want ...string) {
		t.Helper()
		res, err := p.ListUsage(ctx, &argonv1.ListUsageRequest{Limit: limit})
		if err != nil || !slices.EqualFunc(res.GetUsage(), want, func(v *argonv1.UsageView, name string) bool { return v.GetName() == name }) {
			t.Errorf("got %v and error %v, want %q", res, err, want)
		}
	}
	wantList(admin, 0, "web", "db")
	wantList(admin, 1, "web")
	wantList(resource.WithProject(admin, "team"), 0, "db")
	wantList(tenant, 1, "db")
	wantList(resource.WithProject(tenant, "default"), 0)

	_, err := p.GetWorkloadMetrics(resource.WithProject(tenant, "team"), &argonv1.GetWorkloadMetricsRequest{Name: "web"})
	resourcetest.WantError(t, err, connect.CodeNotFound, "web")
	_, err = p.GetServerMetrics(admin, &argonv1.GetServerMetricsRequest{Name: "a", Range: durationpb.New(25 * time.Hour)})
	resourcetest.WantError(t, err, connect.CodeInvalidArgument, "invalid range")
}
