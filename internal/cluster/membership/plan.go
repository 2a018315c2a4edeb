package membership

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// This file plans changes to the set of voters, using pure functions. leader.go and manager.go
// execute the steps.

// planInput is the input of the voter planner.
type electorate struct {
	servers []elector
	members []member
	// grace is how long a voter may be down before it is replaced.
	grace time.Duration
}

// candidate is a server that is or could become a voter.
type elector struct {
	id, zone string
	// downFor is how long the server has been without a lease, or 0 if it has one.
	away time.Duration
	// ineligible is set if the server must not be a member of this etcd.
	barred bool
	// drained reports whether the server may be switched off at any time.
	drained bool
}

// member is a member of etcd.
type member struct {
	id uint64
	// server is the ID of the member's server, or empty if that server is no longer part of the
	// cluster.
	server string
	// learner is set if the member does not vote yet.
	learner bool
	// started is set once the member has published its name, which it does on its first start.
	started bool
	// moved is set if the server's address differs from the peer URL in etcd.
	moved bool
}

// voterStep is one change of etcd's membership. etcd allows only one at a time.
type voterStep struct {
	kind voterStepKind
	// server is the server to add, and member is the member to promote or remove.
	server string
	member uint64
	why    string
}

type voterStepKind uint8

const (
	noStep voterStepKind = iota
	addLearner
	promote
	remove
	readdress
)

func (s voterStep) String() string {
	switch s.kind {
	case addLearner:
		return fmt.Sprintf("add %s (%s)", s.server, s.why)
	case promote:
		return fmt.Sprintf("promote %x (%s)", s.member, s.why)
	case remove:
		return fmt.Sprintf("remove %x (%s)", s.member, s.why)
	case readdress:
		return fmt.Sprintf("update peer URL of %x (%s)", s.member, s.why)
	}
	return "nothing"
}

// planVoters returns the next step towards the desired set of voters.
//
// A new voter is added as a learner, which does not count towards quorum until it has caught up.
// All learners are added before the first is promoted, because etcd rejects new members for a while
// after a promotion, and an even number of voters should be short-lived. Likewise, a lost voter is
// removed before its replacement is added, because etcd rejects new members while one is
// unreachable. No step is taken that would leave the voters that are known to be alive without
// quorum.
func planVoters(e electorate) voterStep {
	for _, step := range []func() voterStep{e.readdressing, e.dropLearner, e.removal, e.addition, e.promotion} {
		if s := step(); s.kind != noStep {
			return s
		}
	}
	return voterStep{}
}

// readdressing updates the peer URL of a member that has moved. It runs first, because other steps
// may be waiting for that member.
func (e electorate) readdressing() voterStep {
	for _, m := range e.members {
		if m.moved {
			return voterStep{kind: readdress, member: m.id, server: m.server, why: "server address changed"}
		}
	}
	return voterStep{}
}

// find returns the server with the given ID, or nil.
func (e electorate) find(id string) *elector {
	i := slices.IndexFunc(e.servers, func(s elector) bool { return s.id == id })
	if i < 0 {
		return nil
	}
	return &e.servers[i]
}

func (e electorate) alive(m member) bool {
	s := e.find(m.server)
	return s != nil && s.away == 0
}

// lost reports whether a member's server is not expected to return or should no longer be a member.
func (e electorate) lost(m member) bool {
	s := e.find(m.server)
	return s == nil || s.away >= e.grace || s.barred || s.drained && !m.learner && e.handsOver()
}

// hasSuccessor reports whether an undrained server could become a voter.
func (e electorate) hasSuccessor() bool {
	voters := e.voters()
	return slices.ContainsFunc(e.servers, func(s elector) bool {
		return s.away == 0 && !s.barred && !s.drained && !slices.ContainsFunc(voters, func(m member) bool { return m.server == s.id })
	})
}

// handsOver reports whether a drained voter is to be replaced: quorum depends on drained voters, and an
// undrained server can vote instead. The membership must be complete and healthy, so that only one voter
// is replaced at a time.
func (e electorate) handsOver() bool {
	voters, staying := e.voters(), 0
	for _, m := range voters {
		if !e.alive(m) {
			return false
		}
		if !e.find(m.server).drained {
			staying++
		}
	}
	return staying <= len(voters)/2 && len(voters) == e.wanted() && e.hasSuccessor()
}

// desiredVoters returns the number of voters that the cluster should have.
func (e electorate) wanted() int {
	return record.VotersWanted(len(slices.DeleteFunc(slices.Clone(e.servers), func(s elector) bool { return s.barred })))
}

func (e electorate) voters() []member {
	return slices.DeleteFunc(slices.Clone(e.members), func(m member) bool { return m.learner })
}

func (e electorate) learners() []member {
	return slices.DeleteFunc(slices.Clone(e.members), func(m member) bool { return !m.learner })
}

// dropLearner removes a learner that will not become a voter.
func (e electorate) dropLearner() voterStep {
	for _, m := range e.learners() {
		switch {
		case e.lost(m), !e.alive(m) && !m.started:
			return voterStep{kind: remove, member: m.id, why: "learner's server is lost"}
		case e.missing() <= 0:
			return voterStep{kind: remove, member: m.id, why: "no more voters are needed"}
		}
	}
	return voterStep{}
}

// promotion promotes a learner to a voter. etcd rejects that until the learner has caught up.
func (e electorate) promotion() voterStep {
	for _, m := range e.learners() {
		if m.started && e.alive(m) {
			return voterStep{kind: promote, member: m.id, why: "learner has started"}
		}
	}
	return voterStep{}
}

// retainedVoters returns the voters that are not lost.
func (e electorate) standing() []member {
	return slices.DeleteFunc(e.voters(), e.lost)
}

// missing returns the number of additional voters that are needed.
func (e electorate) missing() int {
	return e.wanted() - len(e.standing())
}

// removal removes a voter whose server has left the cluster, a surplus voter, or a lost voter that
// can be replaced.
func (e electorate) removal() voterStep {
	voters := e.voters()
	slices.SortFunc(voters, e.worstFirst)
	worst := voters[0]
	var why string
	switch {
	case e.find(worst.server) == nil:
		why = "server was removed"
	case len(voters) > e.wanted():
		why = "more voters than needed"
	case e.lost(worst) && e.best() != nil:
		why = "server is lost and can be replaced"
	default:
		return voterStep{}
	}
	if !e.survives(worst) {
		return voterStep{}
	}
	return voterStep{kind: remove, member: worst.id, why: why}
}

func (e electorate) worstFirst(a, b member) int {
	rank := func(m member) int {
		switch {
		case e.find(m.server) == nil:
			return 0
		case e.lost(m):
			return 1
		case !e.alive(m):
			return 2
		case e.find(m.server).drained:
			return 3
		}
		return 4
	}
	return cmp.Or(
		cmp.Compare(rank(a), rank(b)),
		cmp.Compare(e.crowding(b.server), e.crowding(a.server)),
		// Prefer to remove the newest server, so that the first one stays.
		cmp.Compare(b.server, a.server),
	)
}

// crowding measures how many voters and learners share a server's zones.
func (e electorate) crowding(server string) uint64 {
	s := e.find(server)
	if s == nil {
		return 0
	}
	var zones []string
	for _, m := range e.members {
		if other := e.find(m.server); other != nil {
			zones = append(zones, other.zone)
		}
	}
	return record.Crowding(s.zone, zones)
}

// hasQuorumWithout reports whether the live voters would have quorum after the removal of the given
// voter.
func (e electorate) survives(without member) bool {
	alive, all := 0, 0
	for _, m := range e.voters() {
		if m.id == without.id {
			continue
		}
		all++
		if e.alive(m) {
			alive++
		}
	}
	return alive > all/2
}

// addition adds a learner if a voter is missing.
func (e electorate) addition() voterStep {
	learners := len(e.learners())
	best := e.best()
	// A second voter without a third would reduce availability.
	if best == nil || learners >= min(e.missing(), etcd.MaxLearners) || !e.helps() {
		return voterStep{}
	}
	return voterStep{
		kind: addLearner, server: best.id,
		why: fmt.Sprintf("have %d of %d voters", len(e.standing()), e.wanted()),
	}
}

// best returns the server that should vote next: preferably an undrained one, then one in the zone with
// the fewest voters, then the oldest. It returns nil if no server can vote.
func (e electorate) best() *elector {
	var best *elector
	for i, s := range e.servers {
		member := slices.ContainsFunc(e.members, func(m member) bool { return m.server == s.id })
		if member || s.away > 0 || s.barred {
			continue
		}
		if best != nil && best.drained != s.drained {
			if best.drained {
				best = &e.servers[i]
			}
		} else if best == nil || cmp.Or(cmp.Compare(e.crowding(s.id), e.crowding(best.id)), cmp.Compare(s.id, best.id)) < 0 {
			best = &e.servers[i]
		}
	}
	return best
}

// canGrow reports whether enough servers are alive or voting to reach a larger, odd number of
// voters.
func (e electorate) helps() bool {
	n := 0
	for _, s := range e.servers {
		stands := slices.ContainsFunc(e.standing(), func(m member) bool { return m.server == s.id })
		if stands || s.away == 0 && !s.barred {
			n++
		}
	}
	return record.VotersWanted(n) > len(e.standing())
}
