package leadership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// fakeMember is the server with the ID "s0".
type fakeMember struct {
	confined atomic.Bool
	known    int
	replica  bool
}

func (*fakeMember) ID() string                { return "s0" }
func (m *fakeMember) Confined() bool          { return m.confined.Load() }
func (m *fakeMember) KnownServers() int       { return m.known }
func (m *fakeMember) HasCatalogReplica() bool { return m.replica }

// stateOf returns a catalog with the servers s0, s1 and so on, in which s0 has the given role.
func stateOf(servers int, role argonv1.VoterRole, relays ...string) *catalog.State {
	st := catalog.NewState()
	st.Cluster = &argonv1.Cluster{RelayIds: relays}
	for i := range servers {
		id := fmt.Sprint("s", i)
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}})
	}
	st.Servers.Get("s0").VoterRole = role
	return st
}

func TestEligibility(t *testing.T) {
	const (
		large   = smallCluster + 1
		none    = argonv1.VoterRole_VOTER_ROLE_UNSPECIFIED
		voter   = argonv1.VoterRole_VOTER_ROLE_VOTER
		learner = argonv1.VoterRole_VOTER_ROLE_LEARNER
	)
	unlisted := stateOf(large+1, none)
	unlisted.Servers.Delete("s0")
	for _, tt := range []struct {
		name              string
		st                *catalog.State
		known, small      int
		replica, confined bool
		whole, leads      bool
	}{
		{name: "catalog not read, small cluster", known: smallCluster, whole: true, leads: true},
		{name: "catalog not read, large cluster", known: large},
		{name: "catalog not read, etcd data", known: large, replica: true, whole: true, leads: true},
		{name: "small cluster", st: stateOf(smallCluster, none), whole: true, leads: true},
		{name: "lowered threshold", st: stateOf(2, none), small: 1},
		{name: "large cluster", st: stateOf(large, none)},
		{name: "voter", st: stateOf(large, voter), whole: true, leads: true},
		{name: "learner", st: stateOf(large, learner), whole: true, leads: true},
		{name: "own record is missing", st: unlisted, whole: true, leads: true},
		{name: "relay", st: stateOf(large, none, "s0"), whole: true},
		{name: "another server is the relay", st: stateOf(large, none, "s1")},
		{name: "recovered cluster with stale records", st: stateOf(large, none), replica: true, leads: true},
		{name: "confined, with old etcd data", st: stateOf(1, voter), replica: true, confined: true},
	} {
		m := &fakeMember{known: tt.known, replica: tt.replica}
		m.confined.Store(tt.confined)
		c := Candidate{Member: m, SmallCluster: tt.small}
		if whole, leads := c.HoldsWhole(tt.st), c.mayLead(tt.st); whole != tt.whole || leads != tt.leads {
			t.Errorf("%s: HoldsWhole = %v, mayLead = %v; want %v, %v", tt.name, whole, leads, tt.whole, tt.leads)
		}
	}
}

func runView(t *testing.T) *catalog.View {
	t.Helper()
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: "c"})
	if err != nil {
		t.Fatal(err)
	}
	view := catalog.NewView(store, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	running.Go(func() { _ = view.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return view
}

// A server stops campaigning when it becomes ineligible, and resumes when it is eligible again. An
// error from Lead ends Run.
func TestRunFollowsEligibility(t *testing.T) {
	m, failed, campaigns := &fakeMember{}, errors.New("leader failed"), 0
	c := Candidate{Member: m, Lead: func(ctx context.Context, _ *catalog.View, fn func(context.Context) error) error {
		if campaigns++; campaigns > 1 {
			return fn(ctx)
		}
		m.confined.Store(true)
		<-ctx.Done()
		m.confined.Store(false)
		return nil
	}}
	err := c.Run(t.Context(), runView(t), func(context.Context) error { return failed })
	if !errors.Is(err, failed) || campaigns != 2 {
		t.Errorf("Run returned %v after %d campaigns, want %v after 2", err, campaigns, failed)
	}
}
