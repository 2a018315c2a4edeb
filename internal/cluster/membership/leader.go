package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// voterTick bounds how long a change of voters waits that only time brings
	// about: a grace time that ends.
	voterTick = 5 * time.Second
	// learnerTick is how often a learner is asked whether it has caught up.
	learnerTick = 200 * time.Millisecond
	// voterLook is by how much each server puts the next look off: a look goes through all of them.
	voterLook = 500 * time.Microsecond
)

// Lead makes the voters those that there should be, one step after the
// other, until ctx ends. The leader runs it; see Lead. It can be stopped at any
// point: what etcd's membership is counts, and the records follow it.
func (m *Manager) Lead(ctx context.Context, view *catalog.View) error {
	p, err := m.Session()
	if err != nil {
		return err
	}
	catalogs := m.newVoterLeader(p, view)
	catalogs.assembly = func(*catalog.State) (*assembly, error) { return m.catalogAssembly(p), nil }
	catalogs.record = catalogs.recordVoters
	keys := m.newVoterLeader(p, view)
	keys.assembly = func(st *catalog.State) (*assembly, error) { return m.settledKeys(p, st) }
	keys.record, keys.barred = keys.recordKeys, etcd.DoesNotVote
	var both sync.WaitGroup
	for _, l := range []*voterLeader{catalogs, keys} {
		both.Go(func() { l.run(ctx) })
	}
	both.Wait()
	return nil
}

// voterLeader makes the members of one etcd those that there should be.
type voterLeader struct {
	parts   *etcd.Session
	manager *Manager
	view    *catalog.View
	// assembly is that of the etcd; nil: there is nothing to do yet.
	assembly func(*catalog.State) (*assembly, error)
	// record writes down who the members are.
	record func(context.Context, *catalog.State, []member) error
	// barred says who can't be one.
	barred func(*argonv1.Server) bool
	// missing is since when, on the boottime clock, this leader sees a server
	// without a lease.
	missing map[string]time.Duration
	// told is where this leader has told etcd that members are, by their ids.
	told map[uint64]string
}

func (m *Manager) newVoterLeader(p *etcd.Session, view *catalog.View) *voterLeader {
	return &voterLeader{
		parts: p, manager: m, view: view, missing: map[string]time.Duration{}, told: map[uint64]string{},
		barred: func(s *argonv1.Server) bool { return record.LacksRole(s, record.RoleVote) },
	}
}

func (l *voterLeader) run(ctx context.Context) {
	trouble := loop.ErrorLog{Log: l.manager.Log, Message: "the voters can't be changed; trying again"}
	for ctx.Err() == nil {
		changed := l.view.ChangedAmong(catalog.KindServer, catalog.KindLease, catalog.KindCluster)
		again, err := l.pass(ctx)
		trouble.Report(ctx, err)
		// Not at each change of some record, of which there may be many.
		_ = backoff.Sleep(ctx, learnerTick)
		if again {
			continue
		}
		_ = backoff.Sleep(ctx, time.Duration(l.view.State().Servers.Len())*voterLook)
		t := time.NewTimer(voterTick)
		select {
		case <-changed:
		case <-t.C:
		case <-ctx.Done():
		}
		t.Stop()
	}
}

// pass takes one step. again: there is more to do that no record will tell of.
func (l *voterLeader) pass(ctx context.Context) (again bool, err error) {
	st := l.view.State()
	if st == nil {
		return true, nil
	}
	a, err := l.assembly(st)
	if a == nil || err != nil {
		return err != nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	list, err := a.client.MemberList(ctx)
	if err != nil {
		return true, fmt.Errorf("list etcd's members: %w", err)
	}
	members := a.membersOf(list.Members, &st.Servers, l.told)
	if err := l.record(ctx, st, members); err != nil {
		return true, err
	}
	step := planVoters(electorate{
		servers: l.electors(st), members: members,
		grace: record.VoterGrace(st.Cluster.GetSettings()),
	})
	if step.kind == noStep {
		return learning(members), nil
	}
	err = l.carryOut(ctx, a, st, step)
	if errors.Is(err, rpctypes.ErrMemberLearnerNotReady) || errors.Is(err, rpctypes.ErrUnhealthy) {
		return true, nil // it has not caught up, or not everybody has met yet
	}
	if err != nil {
		return true, fmt.Errorf("%v: %w", step, err)
	}
	l.manager.Log.Info("the voters change", "step", step.String())
	return true, nil
}

func learning(members []member) bool {
	for _, m := range members {
		if m.learner {
			return true
		}
	}
	return false
}

// membersOf says whose each member is: by its name, which is the server's id and
// which it has once it has started; before that by the record, or by the address
// that it was added with. told is where etcd has been told that members are which
// have moved: what its list says is only what the one member knows that was asked.
func (a *assembly) membersOf(list []*etcdserverpb.Member, servers *catalog.Records[*argonv1.Server], told map[uint64]string) []member {
	byPeer, byMember := make(map[string]string, servers.Len()), make(map[uint64]string, servers.Len())
	for id, s := range servers.All() {
		byPeer[a.peerURL(s)] = id
		byMember[a.memberID(s)] = id
	}
	members := make([]member, len(list))
	for i, m := range list {
		owner := m.Name
		if owner == "" {
			owner = byMember[m.ID]
		}
		for _, url := range m.PeerURLs {
			if owner == "" {
				owner = byPeer[url]
			}
		}
		s := servers.Get(owner)
		if s == nil {
			owner = ""
		}
		members[i] = member{
			id: m.ID, server: owner, learner: m.IsLearner, started: m.Name != "",
			moved: s != nil && (s.GetAddressChanges() > 0 && told[m.ID] != a.peerURL(s) || !slices.Equal(m.PeerURLs, []string{a.peerURL(s)})),
		}
	}
	return members
}

func (l *voterLeader) electors(st *catalog.State) []elector {
	now := l.manager.Boottime()
	var all []elector
	for id, s := range st.Servers.All() {
		e := elector{id: id, zone: s.GetZone(), barred: l.barred(s), drained: s.GetDrain() != nil}
		if st.Leases.Get(id) != nil {
			delete(l.missing, id)
		} else {
			since, ok := l.missing[id]
			if !ok {
				since = now
				l.missing[id] = now
			}
			// Not zero: that is for one that is there.
			e.away = max(now-since, 1)
		}
		all = append(all, e)
	}
	return all
}

func (l *voterLeader) carryOut(ctx context.Context, a *assembly, st *catalog.State, step voterStep) error {
	var err error
	switch step.kind {
	case addLearner:
		_, err = a.client.MemberAddAsLearner(ctx, []string{a.peerURL(st.Servers.Get(step.server))})
	case readdress:
		url := a.peerURL(st.Servers.Get(step.server))
		if _, err = a.client.MemberUpdate(ctx, step.member, []string{url}); err == nil {
			l.told[step.member] = url
		}
	case promote:
		_, err = a.client.MemberPromote(ctx, step.member)
	case remove:
		_, err = a.client.MemberRemove(ctx, step.member)
	}
	return err
}

// recordVoters writes into the servers' records what etcd's membership is. That is
// what makes a server start or stop its own etcd.
func (l *voterLeader) recordVoters(ctx context.Context, st *catalog.State, members []member) error {
	for id, s := range st.Servers.All() {
		role, memberID := argonv1.VoterRole_VOTER_ROLE_CLIENT, uint64(0)
		for _, m := range members {
			if m.server == id {
				role, memberID = argonv1.VoterRole_VOTER_ROLE_VOTER, m.id
				if m.learner {
					role = argonv1.VoterRole_VOTER_ROLE_LEARNER
				}
			}
		}
		if s.GetVoterRole() == role && s.GetMemberId() == memberID {
			continue
		}
		_, err := l.parts.Store.Servers.Update(ctx, id, func(s *argonv1.Server) error {
			s.VoterRole, s.MemberId = role, memberID
			return nil
		})
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return fmt.Errorf("write down who votes: %w", err)
		}
	}
	return nil
}
