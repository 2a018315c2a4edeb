package rpc

import (
	"errors"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestStoreKeyIsProtected(t *testing.T) {
	w := newFixture(t)
	withKeys(w)
	_, err := w.setSecret("key", "x")
	w.must(err)
	w.must(w.store.Stores.Create(t.Context(), &catalogv1.Store{Meta: &argonv1.Meta{Id: "B", Name: "big"}, Ceph: &argonv1.CephConnection{KeySecret: "key"}}))

	_, err = w.setSecret("key", "x")
	wantError(t, err, connect.CodeFailedPrecondition, "is the key of store big")
	err = client.Delete[*argonv1.Secret](w.t.Context(), w.client, "key")
	wantError(t, err, connect.CodeFailedPrecondition, "is the key of store big")
	_, err = w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "app"}, Spec: specWithSecrets(&argonv1.SecretRef{Name: "key"})})
	wantError(t, err, connect.CodePermissionDenied, "is the key of store big")
}

func TestNewDefaultStoreConflictsWithItsRemoval(t *testing.T) {
	w := newFixture(t)
	w.must(w.store.Stores.Create(t.Context(), &catalogv1.Store{Meta: &argonv1.Meta{Id: "B", Name: "big"}}))
	store, err := w.store.Stores.Get(t.Context(), "B")
	w.must(err)
	store.Removing = true
	removal := w.store.Txn().Put(store)

	_, err = call(t, w.cluster.SetCluster, &argonv1.SetClusterRequest{Settings: &argonv1.Settings{DefaultStore: "big"}})
	w.must(err)
	if err := removal.Commit(t.Context()); !errors.Is(err, catalog.ErrConflict) {
		t.Errorf("removal that was planned earlier: got %v, want a conflict", err)
	}
}
