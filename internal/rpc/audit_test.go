package rpc

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// Mutations and console sessions are audited with their caller, but reads are not. The audit log is
// paginated and separate from the events.
func TestAudit(t *testing.T) {
	w, ctx := newFixture(t), t.Context()
	w.addClient("1", "alice")
	alice := w.asClient("1", "alice")
	w.must(w.store.Machines.Create(ctx, &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: "A"}}))
	console := opened(alice.machines.Console(ctx))
	w.must(console.Send(&argonv1.ConsoleRequest{Name: "web"}))
	_, err := console.Receive()
	w.must(err)
	defer console.CloseResponse()
	defer console.CloseRequest()
	_, err = alice.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "db\n"})
	wantError(t, err, connect.CodeNotFound, "db")

	var got []string
	for req := (&argonv1.ListEventsRequest{Kind: record.AuditKind, Limit: 1}); got == nil || req.PageToken != ""; {
		res, err := alice.events.ListEvents(ctx, req)
		if err != nil || len(res.GetEvents()) != 1 {
			t.Fatalf("%v, %v", res, err)
		}
		e := res.GetEvents()[0]
		got, req.PageToken = append(got, e.GetReason()+" "+e.GetSubjectName()+" "+e.GetMessage()), res.GetNextPageToken()
	}
	if want := []string{`DeleteMachine db\n requested by client alice; failed`, "Console web requested by client alice"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if mixed, err := w.store.Events.List(ctx, 0, catalog.EventFilter{Kind: record.AuditKind}); err != nil || len(mixed) > 0 {
		t.Errorf("audit entries among the events: %v, %v", mixed, err)
	}
}

func TestAuditShowsWhatHappened(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "shop")
	editor.ok("CreateVolume", `{"name": "v", "spec": {"sizeBytes": 1048576}}`)
	editor.ok("UpdateResource", `{"resource": {"volume": {"meta": {"name": "v", "labels": {"zone": "open"}}}}, "newName": "w"}`)
	for range 2 {
		editor.ok("CreateSecret", `{"name": "crown", "spec": {"value": "YQ=="}, "requestId": "1"}`)
	}
	editor.create("app", "padded", fmt.Sprintf(
		`{"template": {"container": {"imageId": "app", "workDir": "/%s", "secrets": [{"name": "crown"}]}}}`, strings.Repeat("x", 3000)))
	editor.create("registry", "r.test", `{"username": "u", "password": "p", "skipCheck": true}`)
	editor.ok("UpdateRegistry", `{"name": "r.test", "spec": {"password": "guess"}, "validateOnly": true}`)
	for want, name := range map[string]string{
		"renamed to w": "v", "open": "v", "a retry without effect": "crown", "crown": "padded", "a dry run": "r.test",
	} {
		if log := w.root.in("shop").ok("ListEvents", `{"kind": "audit", "name": %q}`, name); !log.has(want) {
			t.Errorf("%s: got %s, want %q", name, log, want)
		}
	}
}

func TestAbandonedChangeIsAlwaysAudited(t *testing.T) {
	w := newTenants(t)
	ctx, cancel := context.WithCancel(resource.WithEffects(t.Context()))
	w.must(standard.Create(ctx, w.env, access.GroupKind(), &argonv1.Group{Meta: &argonv1.Meta{Name: "g"}}))
	cancel()
	ctx, st := resource.WithCaller(ctx, resource.Caller{Kind: resource.Bearer}), w.env.View.State()
	c := auditedCall{procedure: argonv1connect.ResourceServiceDeleteResourceProcedure, err: ctx.Err()}
	if e := c.entry(ctx, st, "").GetAudit(); e.GetResult() != argonv1.AuditResult_AUDIT_RESULT_STARTED || auditBuckets(ctx, st, e) != nil {
		t.Errorf("got %v, want a started call without a rate limit", e)
	}
}
