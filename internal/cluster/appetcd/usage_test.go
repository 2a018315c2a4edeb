package appetcd_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func open(t *testing.T, etcd *clientv3.Client, app string) *clientv3.Client {
	t.Helper()
	p, err := appetcd.Open(t.Context(), etcd, app)
	if err != nil {
		t.Fatal(err)
	}
	c := p.Space("s").Client(context.Background())
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// TestQuota checks that an app that is over its quota cannot write until it deletes data. The block
// must survive a restart of the quota enforcer, and must not affect other apps.
func TestQuota(t *testing.T) {
	etcd := catalogtest.Start(t)
	a, b := open(t, etcd, "a"), open(t, etcd, "b")
	const most = 100_000
	account := func() (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			if err := appetcd.EnforceQuota(ctx, etcd, most); err != nil && ctx.Err() == nil {
				t.Error(err)
			}
		}()
		return func() { cancel(); <-done }
	}
	await := func(what string, full bool) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
			_, err := a.Put(t.Context(), "small", "")
			if err == nil && !full || full && errors.Is(err, rpctypes.ErrNoSpace) {
				return
			}
		}
		t.Fatalf("%s: timed out waiting for full = %v", what, full)
	}
	if _, err := a.Put(t.Context(), "large", strings.Repeat("x", most)); err != nil {
		t.Fatal(err)
	}
	stop := account()
	await("initial count", true)
	if _, err := b.Put(t.Context(), "x", ""); err != nil {
		t.Errorf("put by another app: %v", err)
	}
	stop()
	if _, err := a.Delete(t.Context(), "large"); err != nil {
		t.Errorf("delete over quota: %v", err)
	}
	stop = account()
	await("delete while the enforcer was stopped", false)
	if _, err := a.Txn(t.Context()).Then(clientv3.OpPut("large", strings.Repeat("x", most))).Commit(); err != nil {
		t.Fatal(err)
	}
	await("watched put", true)
	if _, err := a.Put(t.Context(), "large", ""); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Error(err)
	}
	if _, err := a.Delete(t.Context(), "", clientv3.WithPrefix()); err != nil {
		t.Error(err)
	}
	await("watched delete", false)
	if err := appetcd.SetFull(t.Context(), etcd, true); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Put(t.Context(), "x", ""); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("put while all apps are blocked: got %v, want ErrNoSpace", err)
	}
	stop()
}

// TestRemove checks that Remove deletes all of an app's keys and none of another app's.
func TestRemove(t *testing.T) {
	etcd := catalogtest.Start(t)
	for _, name := range []string{"a", "ab"} {
		if _, err := open(t, etcd, name).Put(t.Context(), "x", ""); err != nil {
			t.Fatal(err)
		}
	}
	if err := appetcd.Remove(t.Context(), etcd, "a"); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]int64{"a": 0, "ab": 1} {
		if res, err := open(t, etcd, name).Get(t.Context(), "x"); err != nil || res.Count != want {
			t.Errorf("%s has %v, %v", name, res, err)
		}
	}
	for _, id := range []string{"", "a/b"} {
		if _, err := appetcd.Open(t.Context(), etcd, id); err == nil {
			t.Errorf("invalid ID %q was accepted", id)
		}
	}
}
