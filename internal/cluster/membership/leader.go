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
	// voterTick is the maximum time between checks of etcd's membership. It bounds the delay of a
	// change that becomes due through time alone, such as at the end of a grace period.
	voterTick = 5 * time.Second
	// learnerTick is how often the leader checks whether an etcd learner has caught up.
	learnerTick = 200 * time.Millisecond
	// passDelayPerServer is multiplied by the number of servers to give the delay between
	// reconciliation passes. The delay grows with the cluster because each pass visits all servers.
	passDelayPerServer = 500 * time.Microsecond
)

// Lead runs on the leader until ctx is done. It reconciles the membership of the catalog etcd and
// the app etcd, one step at a time. It can safely be interrupted at any point, because etcd's
// member list is authoritative and the catalog records are updated to match that list.
func (m *Manager) Lead(ctx context.Context, view *catalog.View) error {
	p, err := m.Session()
	if err != nil {
		return err
	}
	catalogs := m.newVoterLeader(p, view)
	catalogs.cluster = func(*catalog.State) (*etcdCluster, error) { return m.catalogCluster(p), nil }
	catalogs.record = catalogs.recordVoters
	keys := m.newVoterLeader(p, view)
	keys.cluster = func(st *catalog.State) (*etcdCluster, error) { return m.appClusterIfStable(p, st) }
	keys.record, keys.ineligible = keys.recordAppMembers, etcd.DoesNotVote
	var both sync.WaitGroup
	for _, l := range []*voterLeader{catalogs, keys} {
		both.Go(func() { l.run(ctx) })
	}
	both.Wait()
	return nil
}

// voterLeader reconciles the membership of one etcd.
type voterLeader struct {
	session *etcd.Session
	manager *Manager
	view    *catalog.View
	// cluster returns the etcd to reconcile, or nil if there is nothing to do yet.
	cluster func(*catalog.State) (*etcdCluster, error)
	// record stores the list of etcd members in the catalog.
	record func(context.Context, *catalog.State, []member) error
	// ineligible reports whether a server is barred from being a member of this etcd.
	ineligible func(*argonv1.Server) bool
	// missing maps each server that has no lease to the time (CLOCK_BOOTTIME) at which this leader
	// first noticed that.
	missing map[string]time.Duration
	// updatedURLs holds the peer URLs that this leader has set in etcd, by member ID.
	updatedURLs map[uint64]string
}

func (m *Manager) newVoterLeader(p *etcd.Session, view *catalog.View) *voterLeader {
	return &voterLeader{
		session: p, manager: m, view: view, missing: map[string]time.Duration{}, updatedURLs: map[uint64]string{},
		ineligible: func(s *argonv1.Server) bool { return record.LacksRole(s, record.RoleVote) },
	}
}

func (l *voterLeader) run(ctx context.Context) {
	errLog := loop.ErrorLog{Log: l.manager.Log, Message: "failed to reconcile etcd membership; retrying"}
	for ctx.Err() == nil {
		changed := l.view.ChangedAmong(catalog.KindServer, catalog.KindLease, catalog.KindCluster)
		again, err := l.pass(ctx)
		errLog.Report(ctx, err)
		// Pause between reconciliation passes, because catalog records may change very frequently.
		_ = backoff.Sleep(ctx, learnerTick)
		if again {
			continue
		}
		_ = backoff.Sleep(ctx, time.Duration(l.view.State().Servers.Len())*passDelayPerServer)
		select {
		case <-changed:
		case <-time.After(voterTick):
		case <-ctx.Done():
		}
	}
}

// pass takes one step towards the desired etcd membership. It returns true if the caller must run
// another pass even if no catalog record changes.
func (l *voterLeader) pass(ctx context.Context) (again bool, err error) {
	st := l.view.State()
	if st == nil {
		return true, nil
	}
	a, err := l.cluster(st)
	if a == nil || err != nil {
		return err != nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	list, err := a.client.MemberList(ctx)
	if err != nil {
		return true, fmt.Errorf("list etcd members: %w", err)
	}
	members := a.membersOf(list.Members, &st.Servers, l.updatedURLs)
	if err := l.record(ctx, st, members); err != nil {
		return true, err
	}
	step := planVoters(planInput{
		servers: l.candidates(st), members: members,
		grace: record.VoterGrace(st.Cluster.GetSettings()),
	})
	if step.kind == noStep {
		return slices.ContainsFunc(members, func(m member) bool { return m.learner }), nil
	}
	err = l.execute(ctx, a, st, step)
	if errors.Is(err, rpctypes.ErrMemberLearnerNotReady) || errors.Is(err, rpctypes.ErrUnhealthy) {
		return true, nil // The learner has not caught up, or not all members are connected yet.
	}
	if err != nil {
		return true, fmt.Errorf("%v: %w", step, err)
	}
	l.manager.Log.Info("changed etcd membership", "step", step.String())
	return true, nil
}

// membersOf determines the server to which each etcd member belongs. A member that has started has
// the server's ID as its name. A member that has not started is matched by the member ID in a
// server's record, or by its peer URL.
//
// updatedURLs holds the peer URLs that have already been updated in etcd after an address change.
// The member list might not show those updates yet, because it reflects only what the responding
// member knows.
func (a *etcdCluster) membersOf(
	list []*etcdserverpb.Member, servers *catalog.Records[*argonv1.Server], updatedURLs map[uint64]string,
) []member {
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
			moved: s != nil && (s.GetAddressChanges() > 0 && updatedURLs[m.ID] != a.peerURL(s) ||
				!slices.Equal(m.PeerURLs, []string{a.peerURL(s)})),
		}
	}
	return members
}

func (l *voterLeader) candidates(st *catalog.State) []candidate {
	now := l.manager.Boottime()
	var all []candidate
	for id, s := range st.Servers.All() {
		e := candidate{id: id, zone: s.GetZone(), ineligible: l.ineligible(s), drained: s.GetDrain() != nil}
		if st.Leases.Get(id) != nil {
			delete(l.missing, id)
		} else {
			since, ok := l.missing[id]
			if !ok {
				since = now
				l.missing[id] = now
			}
			// downFor must be positive, because zero means that the server has a lease.
			e.downFor = max(now-since, 1)
		}
		all = append(all, e)
	}
	return all
}

func (l *voterLeader) execute(ctx context.Context, a *etcdCluster, st *catalog.State, step voterStep) error {
	var err error
	switch step.kind {
	case addLearner:
		_, err = a.client.MemberAddAsLearner(ctx, []string{a.peerURL(st.Servers.Get(step.server))})
	case readdress:
		url := a.peerURL(st.Servers.Get(step.server))
		if _, err = a.client.MemberUpdate(ctx, step.member, []string{url}); err == nil {
			l.updatedURLs[step.member] = url
		}
	case promote:
		_, err = a.client.MemberPromote(ctx, step.member)
	case remove:
		_, err = a.client.MemberRemove(ctx, step.member)
	}
	return err
}

// recordVoters stores each server's etcd membership in that server's record. Each server then
// starts or stops its own etcd member to match its record.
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
		_, err := l.session.Store.Servers.Update(ctx, id, func(s *argonv1.Server) error {
			s.VoterRole, s.MemberId = role, memberID
			return nil
		})
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return fmt.Errorf("save the server's voter role in the catalog: %w", err)
		}
	}
	return nil
}
