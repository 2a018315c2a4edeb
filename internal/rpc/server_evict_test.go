package rpc

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/access"
)

// A compromised server may keep renewing its lease, but it must still be possible to remove it.
func TestForcedRemovalOfLiveConfinedServer(t *testing.T) {
	w := newFixture(t)
	_, err := w.store.Servers.Update(t.Context(), "B", func(s *argonv1.Server) error {
		record.SetRole(s, record.RoleVote, false)
		s.VoterRole, s.MemberId = argonv1.VoterRole_VOTER_ROLE_CLIENT, 0
		return nil
	})
	w.must(err)
	removed := make(chan error, 1)
	go func() {
		_, err := call(t, w.servers.RemoveServer, &argonv1.RemoveServerRequest{Name: "b", Force: true})
		removed <- err
	}()
	revoked := func(st *catalog.State) bool {
		return st.Servers.Get("B").GetCertificateSerial() == access.RevokedSerial
	}
	for changed := w.view.Changed(); !revoked(w.view.State()); changed = w.view.Changed() {
		select {
		case <-changed:
		case err := <-removed:
			t.Fatalf("removal finished while the server still held its lease: %v", err)
		}
	}
	_, err = w.etcd.Client("lease").Delete(t.Context(), "/argon/state/lease/B") // the lease expires
	w.must(err)
	w.must(<-removed)
	w.must(w.view.Sync(t.Context()))
	if w.view.State().Servers.Has("B") {
		t.Error("the server still has a record")
	}
}
