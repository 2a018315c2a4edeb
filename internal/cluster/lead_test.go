package cluster

import (
	"context"
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/lease"
)

// Exactly one server leads, and another one does when that one is gone.
func TestLead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b, c := w.first(), w.join(), w.join()
	w.votes(a, a, b, c)
	if id := leader(w, b); id != a.member.ID() {
		t.Errorf("%s leads", id)
	}
	a.down()
	w.until("another leads", func() error {
		if id := b.member.Election.LeaderID(t.Context()); id == "" || id == a.member.ID() {
			return errNotYet
		}
		return nil
	})
	if x, y := leader(w, b), leader(w, c); x != y {
		t.Errorf("%s leads, and %s", x, y)
	}
}

func leader(w *world, s *testServer) (id string) {
	w.t.Helper()
	w.until("somebody leads", func() error {
		if id = s.member.Election.LeaderID(w.t.Context()); id == "" {
			return errNotYet
		}
		return nil
	})
	return id
}

// The lead goes with that of etcd: it waits for no lease to end, and who had it stops.
func TestLeadFollowsEtcd(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b, c := w.first(), w.join(), w.join()
	w.votes(a, a, b, c)
	w.electEtcd(b)
	w.reigns(b)

	// A leader that has lost its power, and whose lease lasts for an hour.
	hour, err := a.member.Client().Grant(t.Context(), 3600)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.member.Client().Put(t.Context(), lease.LeaderKey, "lost", clientv3.WithLease(hour.ID)); err != nil {
		t.Fatal(err)
	}
	w.electEtcd(c)
	w.reigns(c)
}

// electEtcd has a server's etcd lead the others.
func (w *world) electEtcd(next *testServer) {
	w.t.Helper()
	id, _ := next.member.seat.ID()
	w.until("etcd is led by "+next.member.Name(), func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), etcd.MemberTimeout)
		defer cancel()
		for _, s := range w.all {
			if e := s.member.seat.Leading(); e != nil && s == next {
				return nil
			} else if e != nil {
				_ = e.Embedded.Server.MoveLeader(ctx, e.ID(), id) // it is looked at again
			}
		}
		return errNotYet
	})
}

// reigns waits until a server does the leader's work, and no other.
func (w *world) reigns(leader *testServer) {
	w.t.Helper()
	w.until(leader.member.Name()+" leads alone", func() error {
		for _, s := range w.all {
			if s.reigns.Load() != (s == leader) {
				w.electEtcd(leader) // a busy machine may have had another election
				return fmt.Errorf("%s leads: %v", s.member.Name(), s != leader)
			}
		}
		return nil
	})
}
