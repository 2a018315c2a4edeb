package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
)

// TestConfinedServer checks that a confined server works normally, and that an intruder on it can
// obtain neither the cluster's keys nor a vote.
func TestConfinedServer(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	b := w.server()
	if err := b.joinWith(a.token(time.Hour), "s2", argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_STORE); err != nil {
		t.Fatal(err)
	}
	b.up()
	b.settle()
	b.checkWritable()
	if !b.member.Confined() || a.member.Confined() {
		t.Fatal("only the server without the vote role should have a confined certificate")
	}
	w.until("the confined server's lease", func() error {
		if !a.view.State().Leases.Has(b.member.ID()) {
			return errNotYet
		}
		return nil
	})

	store, direct := b.member.Store(), b.member.Client()
	lease, err := a.member.Client().Get(t.Context(), "/argon/state/lease/"+a.member.ID())
	if err != nil {
		t.Fatal(err)
	}
	for what, try := range map[string]func() error{
		"read the CA key": func() error { _, err := store.GetSecret(t.Context(), pki.CAKeySecret); return err },
		"create a token":  func() error { _, _, err := b.member.Admission.CreateToken(t.Context(), 1, time.Hour); return err },
		"grant itself the vote role": func() error {
			_, err := store.Servers.Update(t.Context(), b.member.ID(), func(s *argonv1.Server) error { record.SetRole(s, record.RoleVote, true); return nil })
			return err
		},
		"update another server's record": func() error {
			_, err := store.Servers.Update(t.Context(), a.member.ID(), func(s *argonv1.Server) error { s.Version = "0"; return nil })
			return err
		},
		"revoke another server's lease": func() error { _, err := direct.Revoke(t.Context(), clientv3.LeaseID(lease.Kvs[0].Lease)); return err },
		"add an etcd member":            func() error { _, err := direct.MemberAdd(t.Context(), []string{"https://127.0.0.1:1"}); return err },
		"save an etcd snapshot":         func() error { return etcd.SaveSnapshot(t.Context(), direct, t.TempDir()+"/snapshot") },
	} {
		if err := try(); err == nil || !strings.Contains(err.Error(), "vote") {
			t.Errorf("%s: got %v, want a refusal", what, err)
		}
	}

	// The copies of the catalog that the confined server keeps contain no keys. They can still be
	// used to restore the cluster if all voters are lost.
	if err := b.member.Backups.TakeBackup(t.Context()); err != nil {
		t.Fatal(err)
	}
	key, err := a.member.Store().GetSecret(t.Context(), pki.CAKeySecret)
	if err != nil {
		t.Fatal(err)
	}
	copies, err := recovery.ListBackups(b.member.dir)
	if err != nil || len(copies) == 0 {
		t.Fatalf("%d copies, %v", len(copies), err)
	}
	for _, c := range copies {
		if raw, err := os.ReadFile(c.Path); err != nil || bytes.Contains(raw, key[30:90]) {
			t.Errorf("%s contains the CA key or is unreadable: %v", c.Path, err)
		}
	}
	b.down()
	for _, gone := range []bool{false, true} {
		r, err := recovery.PrepareRecovery(t.Context(), recovery.RecoverOptions{Dir: b.options.Dir, VotersGone: gone})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.Execute(t.Context()); (err == nil) != gone {
			t.Errorf("recover with VotersGone=%v: %v", gone, err)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
	a.down()
	b.open()
	b.up()
	b.checkWritable()
}

// TestVoteRoleChange checks that changing a server's vote role updates first its certificate and
// then its etcd membership.
func TestVoteRoleChange(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	b := w.join()
	c := w.server()
	if err := c.joinWith(a.token(time.Hour), "s3", argonv1.Role_ROLE_COMPUTE); err != nil {
		t.Fatal(err)
	}
	c.up()
	set := func(never bool) {
		t.Helper()
		_, err := a.member.Store().Servers.Update(t.Context(), c.member.ID(), func(s *argonv1.Server) error { record.SetRole(s, record.RoleVote, !never); return nil })
		if err != nil && !errors.Is(err, catalog.ErrConflict) {
			t.Fatal(err)
		}
		w.until("a certificate for the new role", func() error {
			if c.member.Confined() != never {
				return fmt.Errorf("certificate is unchanged, want confined = %v", never)
			}
			return nil
		})
	}
	set(false)
	w.waitVoters(a, a, b, c)
	set(true)
	w.waitVoters(a, a)
	b.checkWritable()
	c.checkWritable()
}

// TestFirstServerCanBeConfined checks that the store of the server that created the cluster stops
// using etcd directly once that server loses the vote role.
func TestFirstServerCanBeConfined(t *testing.T) {
	t.Parallel()
	m := newTestCluster(t).server().member
	_, err := m.Init(t.Context(), &argonv1.InitRequest{ServerName: "s1", ClusterName: "test"})
	mustSucceed(t, err)
	m.credentials().Demoted.Store(true)
	err = m.Store().Servers.Create(t.Context(), &argonv1.Server{Meta: &argonv1.Meta{Name: "other"}})
	if err == nil || !strings.Contains(err.Error(), "can only update existing records") {
		t.Errorf("create a record: got %v, want the refusal of a confined store", err)
	}
}

// TestNewServerIsNotRefused checks that a voter with a stale view does not mistake a newly joined
// server for a removed one.
func TestNewServerIsNotRefused(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	behind := catalog.NewView(a.member.Store(), a.options.Log)
	ctx, halt := context.WithCancel(t.Context())
	a.loops.Go(func() { defer halt(); _ = behind.Sync(ctx) })
	_ = behind.Run(ctx)
	b := w.join()
	a.member.confinement.View.Store(behind)
	a.loops.Go(func() {
		time.Sleep(300 * time.Millisecond) // This delay usually lets the request arrive while the view is still stale.
		_ = behind.Run(a.ctx)
	})
	if err := etcd.SaveSnapshot(t.Context(), b.member.Client(), t.TempDir()+"/snapshot"); err != nil {
		t.Error(err)
	}
}
