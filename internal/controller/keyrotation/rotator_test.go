package keyrotation

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/secret"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newRotator returns the Rotator of a cluster that has one secret, and the ID of the cluster's key.
// The secret has the ID "S" and the value "hunter2". The view is not running.
func newRotator(t *testing.T) (Rotator, string) {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	keys := &secret.Keys{Dir: t.TempDir(), Fetch: func(context.Context, string) ([]byte, error) { return nil, secret.ErrNoKey }}
	key, err := keys.Generate()
	must(t, err)
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "c", SecretKeyId: key})
	must(t, err)
	s := &catalogv1.Secret{Meta: &argonv1.Meta{Id: "S", Name: "password"}}
	must(t, keys.Add(t.Context(), key, s, []byte("hunter2"), time.Now()))
	must(t, store.Secrets.Create(t.Context(), s))
	return Rotator{Store: store, View: catalog.NewView(store, log), Keys: keys, Log: log}, key
}

// begin requests a rotation to a new key, and returns the updated cluster record.
func begin(t *testing.T, r Rotator) *argonv1.Cluster {
	t.Helper()
	next, err := r.Keys.Generate()
	must(t, err)
	c, err := r.Store.ChangeCluster(t.Context(), func(c *argonv1.Cluster) { secret.Begin(c, next, "") })
	must(t, err)
	return c
}

// awaitCluster waits until the view shows a cluster record for which the "done" function returns
// true.
func awaitCluster(view *catalog.View, done func(*argonv1.Cluster) bool) *argonv1.Cluster {
	for {
		changed := view.Changed()
		if st := view.State(); st != nil && done(st.Cluster) {
			return st.Cluster
		}
		<-changed
	}
}

// After each rotation, the secrets and the seed of the app CA are unchanged and can be read without
// the former key.
func TestRotation(t *testing.T) {
	r, former := newRotator(t)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = r.View.Run(t.Context()) })
	seed, err := AppCASeed(r.Keys, awaitCluster(r.View, func(*argonv1.Cluster) bool { return true }))
	must(t, err)
	running.Go(func() { _ = r.Run(t.Context()) })

	// Rotate the key twice, to cover both sources of the app CA's seed. The first rotation derives
	// the seed from the encryption key. The second reads the stored seed from the catalog.
	for range 2 {
		next := begin(t, r).GetNextSecretKeyId()
		c := awaitCluster(r.View, func(c *argonv1.Cluster) bool { return slices.Contains(c.GetForgottenSecretKeyIds(), former) })
		if c.GetSecretKeyId() != next || c.GetNextSecretKeyId() != "" || c.GetFormerSecretKeyId() != "" {
			t.Fatalf("cluster record after the rotation to key %s: %v", next, c)
		}
		must(t, r.Keys.Delete(former))
		s, err := r.Store.Secrets.Get(t.Context(), "S")
		must(t, err)
		if value, err := r.Keys.Open(t.Context(), s, 1); err != nil || string(value) != "hunter2" {
			t.Errorf("secret = %q, %v", value, err)
		}
		if got, err := AppCASeed(r.Keys, c); err != nil || !bytes.Equal(got, seed) {
			t.Errorf("app CA seed = %x, %v; want %x", got, err, seed)
		}
		former = next
	}
}

// The former key is kept while a stored secret uses it, even if the view does not show that secret.
func TestKeyInUseIsNotRetired(t *testing.T) {
	r, former := newRotator(t)
	must(t, r.switchSecretKey(t.Context(), begin(t, r)))
	if err := r.forgetSecretKey(t.Context(), former); err == nil || !strings.Contains(err.Error(), "secret password") {
		t.Errorf("got %v, want an error that names the secret", err)
	}
	c, err := r.Store.Cluster(t.Context())
	must(t, err)
	if c.GetFormerSecretKeyId() != former || len(c.GetForgottenSecretKeyIds()) > 0 {
		t.Errorf("the former key was retired: %v", c)
	}
}

// The cluster keeps its current encryption key if the leader cannot obtain the new key.
func TestNoSwitchToMissingKey(t *testing.T) {
	r, key := newRotator(t)
	c := begin(t, r)
	must(t, r.Keys.Delete(c.GetNextSecretKeyId()))
	if err := r.switchSecretKey(t.Context(), c); err == nil {
		t.Error("switched to a missing key")
	}
	c, err := r.Store.Cluster(t.Context())
	must(t, err)
	if c.GetSecretKeyId() != key {
		t.Errorf("key = %s, want %s", c.GetSecretKeyId(), key)
	}
}

func TestResealSkipsDeletedSecret(t *testing.T) {
	r, _ := newRotator(t)
	must(t, r.reseal(t.Context(), &argonv1.Cluster{}, "deleted"))
}
