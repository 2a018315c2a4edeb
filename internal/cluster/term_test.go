package cluster

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// waitForBinding waits until a server's lease is bound to a Raft term, or released from one.
func (w *testCluster) waitForBinding(s *testServer, bound bool) {
	w.t.Helper()
	w.until(fmt.Sprintf("the binding of %s's lease to be %v", s.member.Name(), bound), func() error {
		res, err := s.member.Client().Get(w.t.Context(), termKey(s.member.Lease.ID(), s.member.ID()))
		if err == nil && (len(res.Kvs) > 0 && string(res.Kvs[0].Value) != "0") != bound {
			return errNotYet
		}
		return err
	})
}

func termKey(lease clientv3.LeaseID, serverID string) string {
	return fmt.Sprintf("/argon-term/%x/%s", lease, serverID)
}

// The test renews the leases of two ghosts, as a deposed leader might. Only the ghost that is still bound loses its record.
func TestSuccessorEndsBoundLease(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	w.electEtcd(b)
	w.waitForBinding(b, true)
	ctx, cli := t.Context(), a.member.Client()
	keys := map[string]string{}
	for name, ttl := range map[string]int64{"released": 8, "bound": 10} {
		granted, err := cli.Grant(ctx, ttl)
		mustSucceed(t, err)
		_, err = cli.KeepAlive(ctx, granted.ID)
		mustSucceed(t, err)
		mustSucceed(t, a.member.Store().PutLease(ctx, granted.ID, 0, &argonv1.Lease{ServerId: name}))
		keys[name] = termKey(granted.ID, name)
		_, err = cli.Put(ctx, keys[name], "1", clientv3.WithLease(granted.ID))
		mustSucceed(t, err)
	}

	w.electEtcd(c)
	w.waitForBinding(c, true)
	w.waitForBinding(b, false)
	_, err := cli.Put(ctx, keys["released"], "0", clientv3.WithIgnoreLease())
	mustSucceed(t, err)
	w.until("the end of the bound lease", func() error {
		if id, err := a.member.Store().LeaseID(ctx, "bound"); err != nil || id != clientv3.NoLease {
			return errNotYet
		}
		return nil
	})
	for _, id := range []string{"released", b.member.ID()} {
		if lease, err := a.member.Store().LeaseID(ctx, id); err != nil || lease == clientv3.NoLease {
			t.Errorf("%s has lost its lease (%v)", id, err)
		}
	}
}

// etcd still renews a lease whose record a successor has deleted. The holder must not rely on it.
func TestLateReleaseLosesTheLease(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	w.electEtcd(b)
	w.waitForBinding(b, true)
	old := b.member.Lease.ID()
	_, err := a.member.Client().Delete(t.Context(), catalog.LeaseKey(b.member.ID()))
	mustSucceed(t, err)
	w.electEtcd(c)
	w.until("a new lease", func() error {
		if id := b.member.Lease.ID(); id == old || id == clientv3.NoLease {
			return errNotYet
		}
		return nil
	})
}
