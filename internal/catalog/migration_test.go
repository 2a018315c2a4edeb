package catalog_test

import (
	"errors"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestMigration(t *testing.T) {
	ctx, cli := t.Context(), catalogtest.Start(t)
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := catalog.Create(ctx, cli, &argonv1.Cluster{Id: "c"})
	check(nil, err)
	txn := s.Txn()
	check(txn.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.SchemaVersion = catalog.OldestSchema }))
	check(txn.CommitRevision(ctx))
	check(cli.Put(ctx, "/argon/schema", "3"))

	const former, current = "/argon.v1.AppService/SetApp", "/argon.v1.ResourceService/UpdateResource#app"
	other, err := catalog.Open(ctx, cli)
	check(nil, err)
	check(nil, other.Tasks.Create(ctx, &argonv1.Task{Meta: &argonv1.Meta{Id: "T", Name: "t"}, Procedure: former}))
	read := func() *catalog.State {
		st := catalog.NewState()
		task, err := s.Tasks.Get(ctx, "T")
		check(nil, err)
		st.Tasks.Put("T", task)
		st.Cluster, err = s.Cluster(ctx)
		check(nil, err)
		return st
	}
	expect := func(procedure string, from uint32) {
		t.Helper()
		if st := read(); st.Tasks.Get("T").GetProcedure() != procedure || st.Cluster.GetMigratingFrom() != from {
			t.Errorf("got %v and %v, want %s and a migration from %d", st.Tasks.Get("T"), st.Cluster, procedure, from)
		}
	}
	check(nil, s.Migrate(ctx, read()))
	expect(former, 0) // An older binary may still run.

	txn = s.Txn()
	check(nil, txn.RaiseSchema(ctx))
	check(txn.CommitRevision(ctx))
	stale := read()
	check(other.Tasks.Update(ctx, "T", func(*argonv1.Task) error { return nil })) // This store has yet to learn the version.
	if err := s.Migrate(ctx, stale); !errors.Is(err, catalog.ErrConflict) {
		t.Errorf("a migration of a changed record returned %v", err)
	}
	expect(former, catalog.OldestSchema)
	for range catalog.SchemaVersion - catalog.OldestSchema {
		check(nil, s.Migrate(ctx, read()))
	}
	expect(current, 0)
}
