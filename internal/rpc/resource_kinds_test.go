package rpc

import (
	"errors"
	"os"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file tests the rules of single kinds that depend on the write path.

func TestProjectComesAndGoesWithItsNetwork(t *testing.T) {
	w := newTenants(t)
	project := w.root.ok("CreateProject", `{"name": "new"}`)
	if network := w.root.in("new").ok("GetNetwork", `{"name": "default"}`); network.get("revision") != project.get("revision") {
		t.Errorf("two transactions have created %s and %s", project, network)
	}
	ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin})
	for _, late := range []string{"a", "z"} { // Before and after "default".
		st, err := w.env.CurrentState(ctx)
		w.must(err)
		write := standard.Write{Env: w.env, State: st, Txn: w.store.TxnOn(st)}
		w.must(second(write.Delete(ctx, access.ProjectKind(), &argonv1.Meta{Name: "new"})))
		n := &catalogv1.Network{Meta: &argonv1.Meta{Name: late, Project: "new"}, Vni: 99}
		w.must(w.store.Networks.Create(ctx, n))
		if err := write.Txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			t.Fatalf("a deletion that has not seen network %s: got %v, want a conflict", late, err)
		}
		w.must(w.store.Networks.Delete(ctx, n))
	}
	w.root.ok("DeleteProject", `{"name": "new"}`)
	if _, err := w.store.Networks.ByNameIn(ctx, "new", "default"); !errors.Is(err, catalog.ErrNotFound) {
		t.Errorf("the default network after the deletion: %v", err)
	}
}

func TestPasswordIsOnlyForNewUsers(t *testing.T) {
	w := newTenants(t)
	const user = `{"name": "a@b", "spec": {"password": "a long password"}}`
	w.root.ok("CreateUser", user)
	if u := catalog.Named(&w.view.State().Users, "a@b"); u.GetSpec().GetPassword() != "" || u.GetPasswordHash() == "" {
		t.Errorf("the record is %v", u)
	}
	w.root.fails("applies only to a new user", "UpdateUser", user)
}

func TestUserDeletesOwnAccountWithRequestID(t *testing.T) {
	w := newTenants(t)
	w.member("other", authz.Admin, "")
	w.member("alice", authz.Admin, "").ok("DeleteUser", `{"name": "alice", "requestId": "1"}`)
}

func TestRepositoryIsCreatedOnlyByTheRealCall(t *testing.T) {
	w, dir, key := newTenants(t), t.TempDir(), repo.NewKey().Encode()
	const target = `{"name": "t", "spec": {"url": %q, "recoveryKey": %q}, "validateOnly": %t}`
	w.root.ok("CreateBackupTarget", target, dir, key, true)
	if files, err := os.ReadDir(dir); len(files) > 0 || err != nil {
		t.Errorf("the dry run has left %v, %v", files, err)
	}
	w.must(w.store.SetFull(t.Context(), true))
	w.root.fails("keep its key", "CreateBackupTarget", target, dir, key, false)
}

func TestPlanChecksTargetAfterNewMachine(t *testing.T) {
	documents := manifest("{kind: machine, name: m, image: 'https://example.com/a.img'}\n---\n{kind: backup-target, name: t, spec: {url: /absent}}")
	newTenants(t).root.fails("recoveryKeySecret is required", "PlanApply", "%s", documents)
}

func TestTenantIsNotToldThatClusterKindsAreEmpty(t *testing.T) {
	tenant := newTenants(t).member("owner", authz.Admin, "shop")
	tenant.fails("only a cluster admin", "ListDocuments", `{"kind": "project"}`)
	tenant.fails("only a cluster admin", "PlanApply", `{"delete": true, %s`, manifest("{kind: group, name: g}")[1:])
}
