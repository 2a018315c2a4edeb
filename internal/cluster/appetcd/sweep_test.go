package appetcd_test

import (
	"context"
	"errors"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

// TestSweep checks that Sweep deletes a removed app's keys. Sweep must keep the keys of an app that
// exists, and of an app whose existence could not be checked.
func TestSweep(t *testing.T) {
	etcd := catalogtest.Start(t)
	for _, app := range []string{"gone", "here", "unsure"} {
		if _, err := open(t, etcd, app).Put(t.Context(), "a", "1"); err != nil {
			t.Fatal(err)
		}
	}
	errUnsure := errors.New("lookup failed")
	err := appetcd.Sweep(t.Context(), etcd, func(_ context.Context, id string) (bool, error) {
		if id == "unsure" {
			return false, errUnsure
		}
		return id == "here", nil
	})
	if !errors.Is(err, errUnsure) {
		t.Errorf("got %v", err)
	}
	if res, err := etcd.Get(t.Context(), "data/", clientv3.WithPrefix()); err != nil || res.Count != 2 {
		t.Errorf("%v keys are left, %v; want 2", res, err)
	}
}

func TestSweepRevokesTheLeasesOfRemovedApps(t *testing.T) {
	ctx, etcd := t.Context(), catalogtest.Start(t)
	clients := map[string]*clientv3.Client{"gone": open(t, etcd, "gone"), "here": open(t, etcd, "here")}
	for _, c := range clients {
		if _, err := c.Grant(ctx, 1e9); err != nil {
			t.Fatal(err)
		}
	}
	if err := appetcd.Sweep(ctx, etcd, func(_ context.Context, id string) (bool, error) { return id == "here", nil }); err != nil {
		t.Fatal(err)
	}
	for app, want := range map[string]int{"gone": 0, "here": 1} {
		if res, err := clients[app].Leases(ctx); err != nil || len(res.Leases) != want {
			t.Errorf("app %s has the leases %v, want %d: %v", app, res, want, err)
		}
	}
}
