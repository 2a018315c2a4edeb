package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/cluster/membership"
	"github.com/argon-cluster/argon/internal/host/chans"
)

func (s *testServer) appEtcd() *clientv3.Client {
	s.w.t.Helper()
	ctx, cancel := context.WithTimeout(s.w.t.Context(), timeout)
	defer cancel()
	cli, err := s.member.Membership.AppClient(ctx, s.view)
	if err != nil {
		s.w.t.Fatal(err)
	}
	return cli
}

// waitForAppEtcdMembers waits until the members of the app etcd are exactly the given servers.
func (w *testCluster) waitForAppEtcdMembers(asked *testServer, servers ...*testServer) {
	w.t.Helper()
	w.until("the expected app etcd members", func() error {
		c, err := asked.member.Store().Cluster(w.t.Context())
		if err != nil {
			return err
		}
		if len(c.GetAppEtcd().GetMembers()) != len(servers) {
			return fmt.Errorf("%v", c.GetAppEtcd())
		}
		for _, s := range servers {
			own := membership.AppMember(c, s.member.ID())
			if id, failed := s.member.appEtcd.ID(); id == 0 || failed || id != own.GetMemberId() || own.GetLearner() {
				return fmt.Errorf("%s is recorded as %v and runs member %x", s.member.Name(), own, id)
			}
		}
		return nil
	})
}

// TestAppEtcdFollowsVoters checks that the app etcd starts on first use, has the catalog's voters
// as its members, and keeps its data when the voters change.
func TestAppEtcdFollowsVoters(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	if a.member.appEtcd.Running() {
		t.Error("app etcd is running before its first use")
	}
	if a.appEtcd(); !chans.IsClosed(a.member.appEtcd.Ready()) {
		t.Error("app etcd was recorded before it was ready; if stopped now, it might never become ready")
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if _, err := a.appEtcd().Put(ctx, "a", "1"); err != nil {
		t.Fatal(err)
	}
	b, c, d := w.join(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	w.waitForAppEtcdMembers(a, a, b, c)
	has := func(s *testServer, what string) {
		t.Helper()
		w.until(what, func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			res, err := s.appEtcd().Get(ctx, "a")
			if err == nil && (len(res.Kvs) != 1 || string(res.Kvs[0].Value) != "1") {
				t.Fatalf("%s: %v", what, res.Kvs)
			}
			return err
		})
	}
	has(d, "read on a non-voting server")
	a.down()
	w.waitVoters(b, b, c, d)
	w.waitForAppEtcdMembers(b, b, c, d)
	has(d, "read after losing the first server")
	for _, s := range []*testServer{b, c, d} {
		s.down()
	}
	for _, s := range []*testServer{b, c, d} {
		s.open()
		go s.up()
	}
	w.until("all servers to restart", func() error {
		for _, s := range []*testServer{b, c, d} {
			if s.member.Store() == nil {
				return errNotYet
			}
		}
		return nil
	})
	w.waitForAppEtcdMembers(b, b, c, d)
	has(c, "read after restarting all servers")
}
