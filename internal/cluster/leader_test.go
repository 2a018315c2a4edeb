package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/lease"
)

// TestLeaderFailover checks that there is exactly one leader, and that another server takes over
// when it fails.
func TestLeaderFailover(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	if id := leader(w, b); id != a.member.ID() {
		t.Errorf("leader is %s, want the first server", id)
	}
	a.down()
	w.until("a new leader", func() error {
		if id := b.member.Election.LeaderID(t.Context()); id == "" || id == a.member.ID() {
			return errNotYet
		}
		return nil
	})
	if x, y := leader(w, b), leader(w, c); x != y {
		t.Errorf("servers disagree on the leader: %s and %s", x, y)
	}
}

func leader(w *testCluster, s *testServer) (id string) {
	w.t.Helper()
	w.until("a leader", func() error {
		if id = s.member.Election.LeaderID(w.t.Context()); id == "" {
			return errNotYet
		}
		return nil
	})
	return id
}

// TestLeaderFollowsEtcd checks that cluster leadership follows etcd leadership without waiting for
// a lease to expire, and that the previous leader steps down.
func TestLeaderFollowsEtcd(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	w.electEtcd(b)
	w.waitForLeader(b)

	// Simulate a leader that lost power and whose lease lasts for an hour.
	hour, err := a.member.Client().Grant(t.Context(), 3600)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.member.Client().Put(t.Context(), lease.LeaderKey, "lost", clientv3.WithLease(hour.ID)); err != nil {
		t.Fatal(err)
	}
	w.electEtcd(c)
	w.waitForLeader(c)
}

// A leader that loses the vote role cannot delete the leader key.
func TestConfinedLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.server()
	mustSucceed(t, b.joinWith(a.token(time.Hour), "s2", compute))
	w.waitForLeader(a)
	_, err := a.member.Client().Put(t.Context(), lease.LeaderKey, b.member.ID())
	mustSucceed(t, err)
	w.until("the voter to take over", func() error {
		if leader(w, a) != a.member.ID() {
			return errNotYet
		}
		return nil
	})
}

// electEtcd transfers etcd leadership to the given server.
func (w *testCluster) electEtcd(next *testServer) {
	w.t.Helper()
	id, _ := next.member.catalogEtcd.ID()
	w.until("etcd leadership on "+next.member.Name(), func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), etcd.MemberTimeout)
		defer cancel()
		for _, s := range w.all {
			if e := s.member.catalogEtcd.Leading(); e != nil && s == next {
				return nil
			} else if e != nil {
				_ = e.Embedded.Server.MoveLeader(ctx, e.ID(), id) // The result is checked on the next attempt.
			}
		}
		return errNotYet
	})
}

// waitForLeader waits until the given server is the only one that runs the leader's loops.
func (w *testCluster) waitForLeader(leader *testServer) {
	w.t.Helper()
	w.until(leader.member.Name()+" to be the only leader", func() error {
		for _, s := range w.all {
			if s.leading.Load() != (s == leader) {
				w.electEtcd(leader) // An overloaded host may have caused another election.
				return fmt.Errorf("%s is leader: %v", s.member.Name(), s != leader)
			}
		}
		return nil
	})
}
