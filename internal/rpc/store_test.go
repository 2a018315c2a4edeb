package rpc

import (
	"errors"
	"fmt"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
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

func TestSharesInCephNeedAGrant(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Admin, "shop")
	w.changeServer("A", func(s *argonv1.Server) {
		for _, c := range []argonv1.Capability{record.CapContainers, record.CapNFSServer, record.CapCephFSGateway, record.CapCephFSClient} {
			record.SetCapability(s, c, true)
		}
	})
	store := &catalogv1.Store{Meta: &argonv1.Meta{Id: "B", Name: "big"}, Ceph: &argonv1.CephConnection{FileSystem: "fs"}}
	w.must(w.store.Stores.Create(t.Context(), store))
	w.root.in("shop").ok("CreateShare", `{"name": "files", "spec": {"store": "big"}}`)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION"]}}`)
	uses := [][2]string{
		{"CreateShare", `{"name": "own", "spec": {"store": "big"}}`},
		{"UpdateShare", `{"name": "files", "spec": {"export": {"allow": [{"cidr": "0.0.0.0/0"}]}}}`},
		{"CreateMachine", fmt.Sprintf(newMachine, "m", `, "shares": [{"name": "files"}]`)},
	}
	for _, use := range uses {
		editor.fails("needs NFS access to Ceph share", use[0], "%s", use[1])
	}
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION", "HOST_ACCESS_SHARE_MOUNTS"]}}`)
	for _, use := range uses {
		editor.ok(use[0], "%s", use[1])
	}
}
