package rpc

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/target"
	"github.com/argon-cluster/argon/internal/catalog"
)

// storeBackup writes an empty backup with the given manifest, and returns its ID.
func storeBackup(t *testing.T, dir string, key repo.Key, b *argonv1.Backup) string {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := target.Open(t.Context(), &argonv1.BackupTargetSpec{Url: dir}, "")
	check(err)
	r, err := repo.Open(t.Context(), store, key)
	check(err)
	defer r.Close()
	session, err := r.Begin(t.Context(), strings.ToLower(catalog.NewID()))
	check(err)
	defer session.Close(t.Context())
	w, err := session.NewWriter(t.Context(), repo.WriteOptions{})
	check(err)
	check(w.Commit(t.Context(), b, nil))
	return b.GetId()
}

func TestBackupAccess(t *testing.T) {
	w, dir, key := newTenants(t), t.TempDir(), repo.NewKey()
	tenant := w.member("tenant", authz.Admin, "shop")
	w.root.ok("CreateBackupTarget", `{"name": "t", "spec": {"url": %q, "recoveryKey": %q}}`, dir, key.Encode())
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	store := func(change func(*argonv1.Backup)) string {
		b := &argonv1.Backup{
			Subject: &argonv1.BackupSubject{Kind: "volume", Name: "db", Project: "shop"}, Policy: "nightly",
			ClusterId: st.Cluster.GetId(), ProjectId: st.ProjectByKey("shop").GetMeta().GetId(),
		}
		change(b)
		return storeBackup(t, dir, key, b)
	}
	own := store(func(*argonv1.Backup) {})
	tenant.fails("not_found", "GetBackup", `{"name": %q}`, own)
	w.root.ok("UpdateBackupTarget", `{"name": "t", "spec": {"projects": ["shop"]}}`)
	tenant.ok("GetBackup", `{"name": %q}`, own)
	tenant.fails("only a cluster admin", "RemoveBackup", `{"name": %q}`, own)
	tenant.fails("only a cluster admin", "CreateBackup", `{"name": "cluster"}`)
	tenant.fails("bandwidth limit", "CreateBackup", `{"name": "volume/db", "bytesPerSecond": 65536}`)
	tenant.fails("must be in project shop", "CreateBackup", `{"name": "volume/lab/db"}`)
	if tenant.ok("ListBackupTargets", `{}`).has(dir) || w.root.ok("ListBackupTargets", `{}`).has("ARGON1") {
		t.Error("a response reveals the target's location or key")
	}

	for name, change := range map[string]func(*argonv1.Backup){
		"another project":   func(b *argonv1.Backup) { b.Subject.Project = "lab" },
		"another cluster":   func(b *argonv1.Backup) { b.ClusterId = "other" },
		"a removed project": func(b *argonv1.Backup) { b.ProjectId = "removed" },
		"a message bus":     func(b *argonv1.Backup) { b.AdminOnly = true },
	} {
		id := store(change)
		for _, method := range []string{"GetBackup", "RestoreBackup", "RemoveBackup", "ListBackupFiles"} {
			tenant.fails("not_found", method, `{"name": %q}`, id)
		}
		tenant.fails("not_found", "ExtractBackupFile", `{"name": %q, "path": "/"}`, id)
		if tenant.ok("ListBackups", `{}`).has(id) || !w.root.in("").ok("ListBackups", `{}`).has(id) {
			t.Errorf("want the backup of %s listed only for a cluster admin", name)
		}
	}

	w.root.ok("CreateBackup", `{"name": "cluster"}`)
	if !tenant.ok("RestoreBackup", `{"name": %q}`, own).has("restricted") || tenant.ok("ListBackupJobs", `{}`).has("cluster") {
		t.Error("a tenant's job is unrestricted, or the tenant sees the cluster's jobs")
	}
	w.root.fails("is being restored", "RemoveBackup", `{"name": %q}`, own)
	w.root.fails("in use by job", "DeleteBackupTarget", `{"name": "t"}`)
}
