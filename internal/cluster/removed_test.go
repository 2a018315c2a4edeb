package cluster

import (
	"context"
	"errors"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/access"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// A removed server cannot read, write or renew a lease, and learns that it was removed.
func TestRemovedServer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*timeout)
	defer cancel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	store, direct, keys := b.member.Store(), b.member.Client(), b.appEtcd()
	rec, err := b.member.Server(ctx)
	if err != nil {
		t.Fatal(err)
	}
	lease, err := direct.Grant(ctx, 3600)
	if err != nil {
		t.Fatal(err)
	}
	watch := direct.Watch(ctx, "news", clientv3.WithCreatedNotify())
	<-watch

	if err := errors.Join(a.member.Store().Servers.Delete(ctx, rec), a.view.Sync(ctx)); err != nil {
		t.Fatal(err)
	}
	if _, err := a.member.Client().Put(ctx, "news", "not for it"); err != nil {
		t.Fatal(err)
	}
	for what, try := range map[string]func() error{
		"read the CA key":       func() error { _, err := store.GetSecret(ctx, pki.CAKeySecret); return err },
		"read records":          func() error { _, err := store.Servers.List(ctx); return err },
		"read app data":         func() error { _, err := keys.Get(ctx, "k"); return err },
		"recreate its record":   func() error { return store.Servers.Create(ctx, rec) },
		"renew a lease":         func() error { _, err := direct.KeepAliveOnce(ctx, lease.ID); return err },
		"take an etcd snapshot": func() error { return etcd.SaveSnapshot(ctx, direct, t.TempDir()+"/snapshot") },
		"receive watch events":  func() error { res := <-watch; return res.Err() },
	} {
		if try() == nil {
			t.Errorf("removed server can %s", what)
		}
	}
	if err := b.member.Membership.Run(ctx, b.view); !errors.Is(err, identity.ErrRemoved) {
		t.Errorf("running server: %v, want ErrRemoved", err)
	}
	if !chans.IsClosed(b.member.Removed()) {
		t.Error("Removed is not closed, so a daemon waiting for its view would not notice")
	}

	// The removed server must also be rejected by a voter that has just started and has no view
	// yet.
	a.down()
	a.open()
	if err := a.member.Start(ctx); err != nil {
		t.Fatal(err)
	}
	if !a.member.confinement.Knows(ctx, a.member.ID()) || a.member.confinement.CheckMember(ctx, b.member.ID()) == nil {
		t.Error("newly started voter does not distinguish members from removed servers")
	}
	a.up()
	b.down()
	b.open()
	if err := b.member.Start(ctx); !errors.Is(err, identity.ErrRemoved) {
		t.Errorf("restart: %v, want ErrRemoved", err)
	}
}

// A server whose certificate was revoked is refused even though its catalog record still exists.
// Its lease therefore expires.
func TestRevokedServer(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	w := newTestCluster(t)
	voter := w.first()
	hostile := w.joinConfined(voter)
	_, err := voter.member.Store().Servers.Update(ctx, hostile.member.ID(), func(s *argonv1.Server) error {
		s.CertificateSerial = access.RevokedSerial
		return nil
	})
	mustSucceed(t, errors.Join(err, voter.view.Sync(ctx)))
	if _, err := hostile.member.Store().Revision(ctx); !errors.Is(err, etcd.ErrRemovedServer) {
		t.Errorf("got %v, want %v", err, etcd.ErrRemovedServer)
	}
}
