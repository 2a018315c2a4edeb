package rpc

import (
	"slices"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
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
