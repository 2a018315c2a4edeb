package catalog_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// contents counts the cloud-init content blobs, which are stored separately from the records.
func contents(t testing.TB, cli *clientv3.Client) int {
	t.Helper()
	res, err := cli.Get(t.Context(), "/argon/content/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		t.Fatal(err)
	}
	return int(res.Count)
}

func userData(fill string) *argonv1.CloudInit {
	return &argonv1.CloudInit{User: "alice", UserData: bytes.Repeat([]byte(fill), 60_000)}
}

// state returns the current state of the catalog.
func state(t testing.TB, s *catalog.Store) *catalog.State {
	t.Helper()
	return synced(t, runView(t, s))
}

// Updating a machine's status does not rewrite its user data, and user data is kept for as long as
// a record refers to it.
func TestLargeValuesAreStoredSeparately(t *testing.T) {
	s, cli := newStore(t)
	ctx := t.Context()
	get := func(m *catalogv1.Machine) *catalogv1.Machine {
		t.Helper()
		m, err := s.Machines.Get(ctx, m.GetMeta().GetId())
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	put := func(m *catalogv1.Machine) {
		t.Helper()
		if err := s.Txn().PutMachine(m, get(m)).Commit(ctx); err != nil {
			t.Fatal(err)
		}
	}
	has := func(m *catalogv1.Machine, want *argonv1.CloudInit) {
		t.Helper()
		whole, err := s.WithCloudInit(ctx, m)
		if err != nil || !bytes.Equal(whole.GetSpec().GetCloudInit().GetUserData(), want.GetUserData()) || whole.GetSpec().GetCloudInit().GetUser() != "alice" {
			t.Errorf("got %d bytes of user data, %v", len(whole.GetSpec().GetCloudInit().GetUserData()), err)
		}
	}
	a, b := machine("a"), machine("b")
	a.Spec.CloudInit, b.Spec.CloudInit = userData("a"), userData("a")
	if err := s.Txn().Create(a).Create(b).Commit(ctx); err != nil {
		t.Fatal(err)
	}
	a, b = get(a), get(b)
	if n := proto.Size(a); n > 1000 {
		t.Errorf("record has %d bytes", n)
	}
	has(a, userData("a"))
	if n := contents(t, cli); n != 1 {
		t.Errorf("%d content values for two machines with the same user data, want 1", n)
	}
	a.Status = &catalogv1.MachineStatus{Reason: "hello"}
	put(a)
	has(get(a), userData("a"))

	// A checkpoint keeps the cloud-init data that its machine had when the checkpoint was taken.
	c := &catalogv1.Checkpoint{Meta: &argonv1.Meta{Name: "c"}, Machine: get(a)}
	if err := s.Checkpoints.Create(ctx, c); err != nil {
		t.Fatal(err)
	}
	a = get(a)
	a.Spec.CloudInit = userData("x")
	put(a)
	has(get(a), userData("x"))
	if err := s.Machines.Delete(ctx, get(b)); err != nil {
		t.Fatal(err)
	}
	has(c.GetMachine(), userData("a"))
	// A machine can go back to its earlier cloud-init data, which creates a new reference to that
	// data.
	a = get(a)
	a.Spec.CloudInit = c.GetMachine().GetSpec().GetCloudInit()
	put(a)
	if err := s.Checkpoints.Delete(ctx, c); err != nil {
		t.Fatal(err)
	}
	has(get(a), userData("a"))
	if n := contents(t, cli); n != 1 {
		t.Errorf("%d content values, want 1 for the remaining machine", n)
	}
	if err := s.SweepContent(ctx, state(t, s)); err != nil {
		t.Fatal(err)
	}
	has(get(a), userData("a"))
	// No limit counts data without a record, so it must not wait for a sweep.
	for _, b := range []*argonv1.CloudInit{nil, userData("a")} {
		a = get(a)
		a.Spec.CloudInit = b
		put(a)
		if n := contents(t, cli); (n == 0) != (b == nil) {
			t.Errorf("%d content values for %d bytes of user data", n, len(b.GetUserData()))
		}
	}
	// A record cannot refer to a cloud-init content blob that does not exist.
	gone := machine("gone")
	gone.Spec.CloudInit = &argonv1.CloudInit{ContentId: strings.Repeat("0", 64)}
	if err := s.Machines.Create(ctx, gone); !errors.Is(err, catalog.ErrNotFound) {
		t.Errorf("Create with missing content: %v, want ErrNotFound", err)
	}
	if err := s.Machines.Delete(ctx, get(a)); err != nil {
		t.Fatal(err)
	}
	if n := contents(t, cli); n != 0 {
		t.Errorf("%d unreferenced content values remain", n)
	}
	if all := content(t, cli); strings.Contains(all, "content") {
		t.Errorf("content keys remain: %s", all)
	}
}

// If a stored record has its cloud-init data inline, the next update moves that data to a separate
// key.
func TestInlineContentIsMigrated(t *testing.T) {
	s, cli := newStore(t)
	ctx := t.Context()
	m := mustCreateMachine(t, s, "old")
	stored := proto.CloneOf(m)
	stored.Meta.Revision, stored.Meta.CreatedRevision, stored.Spec.CloudInit = 0, 0, userData("o")
	value, err := proto.Marshal(stored)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cli.Put(ctx, "/argon/state/machine/"+m.GetMeta().GetId(), string(value)); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		m, err = s.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
			m.Spec.Cpus++
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if m, err = s.Machines.Get(ctx, m.GetMeta().GetId()); err != nil || proto.Size(m) > 1000 {
		t.Errorf("record has %d bytes, %v", proto.Size(m), err)
	}
	if m, err = s.WithCloudInit(ctx, m); err != nil || !bytes.Equal(m.GetSpec().GetCloudInit().GetUserData(), userData("o").GetUserData()) {
		t.Errorf("user data was lost: %v", err)
	}
}

// SweepContent deletes the cloud-init content blobs that no record refers to. Such blobs are left
// behind by an interrupted writer, or by an update that does not pass the previous record.
func TestSweepContent(t *testing.T) {
	s, cli := newStore(t)
	ctx := t.Context()
	m := machine("m")
	m.Spec.CloudInit = userData("m")
	if err := s.Machines.Create(ctx, m); err != nil {
		t.Fatal(err)
	}
	old := state(t, s)
	if _, err := s.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error { m.Spec.CloudInit = nil; return nil }); err != nil {
		t.Fatal(err)
	}
	if err := s.SweepContent(ctx, old); err != nil || contents(t, cli) != 1 {
		t.Errorf("%d content values after a sweep with a stale view, want 1: %v", contents(t, cli), err)
	}
	now := state(t, s)
	if _, err := s.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error { m.Spec.CloudInit = userData("m"); return nil }); err != nil {
		t.Fatal(err)
	}
	if err := s.SweepContent(ctx, now); err != nil || contents(t, cli) != 1 {
		t.Errorf("%d content values: content was swept although it is referenced again: %v", contents(t, cli), err)
	}
	if _, err := s.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error { m.Spec.CloudInit = nil; return nil }); err != nil {
		t.Fatal(err)
	}
	if err := s.SweepContent(ctx, state(t, s)); err != nil || contents(t, cli) != 0 {
		t.Errorf("%d unreferenced content values remain: %v", contents(t, cli), err)
	}
}

// A full catalog rejects writes that would grow it and accepts all others.
func TestFullCatalog(t *testing.T) {
	s, _ := newStore(t)
	ctx := t.Context()
	m, gone := mustCreateMachine(t, s, "m"), mustCreateMachine(t, s, "gone")
	if err := s.SetFull(ctx, true); err != nil {
		t.Fatal(err)
	}
	if !state(t, s).Full {
		t.Error("view does not show the catalog as full")
	}
	change := func(alter func(*catalogv1.Machine)) error {
		now, err := s.Machines.Get(ctx, m.GetMeta().GetId())
		if err != nil {
			t.Fatal(err)
		}
		alter(now)
		txn := s.Txn().Put(now)
		txn.LimitGrowth(state(t, s))
		return txn.Commit(ctx)
	}
	boot := func(m *catalogv1.Machine) { m.Spec.CloudInit = userData("b") }
	labels := func(m *catalogv1.Machine) { m.Meta.Labels = map[string]string{"a": strings.Repeat("x", 100)} }
	for what, err := range map[string]error{
		"a new record": s.Machines.Create(ctx, machine("new")), "user data": change(boot), "a long label": change(labels),
	} {
		if !errors.Is(err, catalog.ErrFull) || !strings.Contains(err.Error(), "remove unneeded machines") {
			t.Errorf("%s: %v", what, err)
		}
	}
	status := func(m *catalogv1.Machine) error {
		m.Status = &catalogv1.MachineStatus{Reason: strings.Repeat("observed condition", 20)}
		return nil
	}
	if _, err := s.Machines.Update(ctx, m.GetMeta().GetId(), status); err != nil {
		t.Errorf("status update: %v", err)
	}
	if err := change(func(m *catalogv1.Machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED }); err != nil {
		t.Errorf("removal request: %v", err)
	}
	if err := s.Machines.Delete(ctx, gone); err != nil {
		t.Errorf("delete: %v", err)
	}
	if err := s.SetFull(ctx, false); err != nil {
		t.Fatal(err)
	}
	if state(t, s).Full {
		t.Error("view still shows the catalog as full")
	}
	if err := change(boot); err != nil {
		t.Errorf("user data after the catalog is no longer full: %v", err)
	}
	mustCreateMachine(t, s, "new")
}
