package cluster

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver"

	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// move restarts a server at a new address.
func (s *testServer) move(host int) {
	s.w.t.Helper()
	s.down()
	s.options.Address = fmt.Sprintf("%s%d", s.w.prefix, host)
	s.open()
	s.up()
}

// waitForAddresses waits until the server records and etcd's member list have the servers' current
// addresses.
func (w *testCluster) waitForAddresses(asked *testServer, servers ...*testServer) {
	w.t.Helper()
	w.until("the new addresses", func() error {
		ctx := w.t.Context()
		list, err := asked.member.Client().MemberList(ctx)
		if err != nil {
			return err
		}
		at := map[uint64]string{}
		for _, m := range list.Members {
			at[m.ID] = m.PeerURLs[0]
		}
		for _, s := range servers {
			if err := s.checkPeerURLs(at); err != nil {
				return err
			}
		}
		for _, s := range servers {
			rec, err := asked.member.Store().Servers.Get(ctx, s.member.ID())
			if err != nil {
				return err
			}
			if want := s.options.Address; rec.GetAddress() != want || rec.GetMemberId() != 0 && at[rec.GetMemberId()] != identity.URL(want, s.options.Ports.Peer) {
				return fmt.Errorf("%s is at %s, but its record has %s and its etcd member has %s", rec.GetMeta().GetName(), want, rec.GetAddress(), at[rec.GetMemberId()])
			}
		}
		return nil
	})
}

// TestServersMove restarts servers at new addresses, one at a time. It moves a voter, a non-voter
// and the cluster's first server. Each moved server must announce its new address, and servers that
// were down during the move must find it later.
func TestServersMove(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	d := w.join()
	w.waitVoters(a, a, b, c)
	for i, s := range []*testServer{b, d, a, c} {
		s.move(101 + i)
		s.checkWritable()
		w.waitForAddresses(s, a, b, c, d)
		for _, other := range []*testServer{a, b, c, d} {
			other.checkWritable()
		}
	}
	w.waitVoters(d, a, b, c)
	// Any quorum of voters at their new addresses keeps the cluster available.
	for _, s := range []*testServer{a, b, c} {
		s.down()
		for _, other := range w.all {
			if other != s {
				other.checkWritable()
			}
		}
		s.open()
		s.up()
		s.checkWritable()
	}
	// Move all servers at once. Replaying the earlier moves from etcd's log must not restore the
	// old addresses.
	w.moveAll(121, a, b, c, d)
	d.introduceTo(a, b, c)
	w.waitForRestart(a, b, c, d)
}

// waitForRestart waits until the servers have started and their addresses are recorded.
func (w *testCluster) waitForRestart(servers ...*testServer) {
	w.t.Helper()
	for _, s := range servers {
		w.until("the catalog to reopen", func() error {
			_, err := s.member.activeSession()
			return err
		})
		s.checkWritable()
	}
	w.waitForAddresses(servers[0], servers...)
}

// moveAll restarts servers at new addresses, so that none knows the address of another.
func (w *testCluster) moveAll(host int, servers ...*testServer) {
	w.t.Helper()
	for _, s := range servers {
		s.down()
	}
	for i, s := range servers {
		s.options.Address = fmt.Sprintf("%s%d", w.prefix, host+i)
		s.open()
		s.serve()
		s.loops.Go(s.join)
	}
}

// introduceTo makes s contact the other servers at their current addresses, so that each side
// learns the other's address.
func (s *testServer) introduceTo(others ...*testServer) {
	s.w.t.Helper()
	var addresses []string
	for _, o := range others {
		addresses = append(addresses, o.options.Address)
	}
	met, err := s.member.Discovery.Meet(s.w.t.Context(), addresses)
	if err != nil || len(met) != len(others) {
		s.w.t.Fatalf("introduced to %v, %v", met, err)
	}
}

// TestAllServersMove changes all addresses at once, twice. Only one server is given the new
// addresses of the others.
func TestAllServersMove(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	d := w.join()
	all := []*testServer{a, b, c, d}
	w.waitVoters(a, a, b, c)
	for round := range 2 {
		w.moveAll(101+10*round, all...)
		all[0].introduceTo(all[1:]...)
		w.waitForRestart(all...)
		w.waitVoters(a, a, b, c)
		all = []*testServer{c, a, d, b}
	}
}

// TestOnlyVoterMoves changes the address of a cluster's only voter, which must then announce its
// new address to the other server. Next, both servers change their addresses, and only one of them
// is told the other's new address.
func TestOnlyVoterMoves(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b := w.first(), w.join()
	a.move(101)
	a.checkWritable()
	b.checkWritable()
	w.waitForAddresses(b, a, b)
	w.moveAll(111, a, b)
	b.introduceTo(a)
	w.waitForRestart(b, a)
}

// checkPeerURLs returns an error unless the server's own etcd member knows the expected peer URLs.
// The "at" argument maps each member ID to its expected URL.
func (s *testServer) checkPeerURLs(at map[uint64]string) (err error) {
	s.member.catalogEtcd.Inspect(func(e *etcd.Server) {
		if e == nil {
			return
		}
		for _, m := range e.Embedded.Server.Cluster().Members() {
			if at[uint64(m.ID)] != m.PeerURLs[0] {
				err = fmt.Errorf("%s has member %x at %v", s.member.Name(), uint64(m.ID), m.PeerURLs)
				return
			}
		}
	})
	return err
}

// TestLogReplayKeepsNewAddress checks that replaying etcd's log at startup does not restore a
// member's previous address.
func TestLogReplayKeepsNewAddress(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a := w.first()
	a.move(101)
	w.waitForAddresses(a, a)
	a.checkWritable()
	a.down()
	a.options.Address = w.prefix + "111"
	a.open()
	if err := a.member.startExistingEtcd(t.Context()); err != nil {
		t.Fatal(err)
	}
	var server *etcdserver.EtcdServer
	a.member.catalogEtcd.Inspect(func(e *etcd.Server) { server = e.Embedded.Server })
	select {
	case <-server.ReadyNotify():
	case <-time.After(timeout):
		t.Fatal("etcd did not become ready")
	}
	members := server.Cluster().Members()
	if want := identity.URL(a.options.Address, 7442); len(members) != 1 || members[0].PeerURLs[0] != want {
		t.Errorf("members %v, want one at %s", members, want)
	}
}
